//! Checks that the agent extracts the same metadata from a domain XML as current Ceilometer's instance discovery does.

use std::fs;
use std::path::Path;

use ha_agent::pollsters::libvirt::domain::{self, Domain};
use ha_model::{Metadata, Value};
use serde_json::{Value as Json, json};

const HOST: &str = "node-1";

const FIXTURES: [&str; 6] = [
    "image.xml",
    "volume.xml",
    "old.xml",
    "both.xml",
    "no-owner.xml",
    "plain.xml",
];

fn fixture(name: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/fixtures/domains")
        .join(name);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn parse(xml: &str) -> Domain {
    domain::parse(xml).unwrap_or_else(|error| panic!("{error}: {xml}"))
}

/// Runs a command of `instances.py` and returns Ceilometer's result for each case.
fn run_ceilometer(command: &str, cases: &[Json]) -> Vec<Json> {
    let input = serde_json::to_string(cases).unwrap();
    let answers = crate::ceilometer::run_script("instances.py", &[command], &input)
        .unwrap_or_else(|problem| panic!("{problem}"));
    let answers = answers.as_array().unwrap().clone();
    assert_eq!(answers.len(), cases.len());
    answers
}

fn to_json(value: &Value) -> Json {
    match value {
        Value::Null => Json::Null,
        Value::Bool(truth) => json!(truth),
        Value::Int(number) => json!(i64::try_from(*number).unwrap()),
        Value::Float(number) => json!(number),
        Value::Text(text) => json!(text),
        Value::List(items) => items.iter().map(to_json).collect(),
        Value::Map(entries) => map_to_json(entries.iter().map(|(key, value)| (key, value))),
    }
}

fn map_to_json<'a>(entries: impl Iterator<Item = (&'a String, &'a Value)>) -> Json {
    let entries = entries.map(|(key, value)| (key.clone(), to_json(value)));
    Json::Object(entries.collect())
}

fn metadata_to_json(metadata: &Metadata) -> Json {
    map_to_json(metadata.iter())
}

/// A domain's XML and its libvirt state number.
struct Case {
    xml: String,
    state: i64,
}

impl Case {
    fn input(&self) -> Json {
        json!({"xml": self.xml, "state": self.state, "host": HOST})
    }

    /// Returns the agent's result in the script's output format.
    fn agent_result(&self) -> Json {
        let domain = parse(&self.xml);
        let Some(nova) = &domain.nova else {
            return Json::Null;
        };
        json!({
            "user_id": nova.user_id,
            "project_id": nova.project_id,
            "resource_id": domain.uuid,
            "metadata": metadata_to_json(&domain.instance_metadata(HOST, self.state)),
        })
    }
}

fn compare(cases: &[Case]) -> Vec<Json> {
    let inputs: Vec<Json> = cases.iter().map(Case::input).collect();
    let answers = run_ceilometer("metadata", &inputs);
    for (case, answer) in cases.iter().zip(&answers) {
        assert_eq!(
            &case.agent_result(),
            answer,
            "state {}, {}",
            case.state,
            case.xml
        );
    }
    answers
}

#[test]
fn fixture_metadata_matches_ceilometer_in_every_state() {
    let all = FIXTURES.map(fixture);
    let cases: Vec<Case> = (0..8)
        .flat_map(|state| all.iter().map(move |xml| (state, xml.clone())))
        .map(|(state, xml)| Case { xml, state })
        .collect();
    let answers = compare(&cases);
    let skipped = answers.iter().filter(|answer| answer.is_null()).count();
    assert_eq!(skipped, 2 * 8, "the guests without an owner");
    let running = &answers[FIXTURES.len()]["metadata"];
    assert_eq!(running["status"], "active");
    assert_eq!(running["image_meta"]["disk_format"], "raw");
}

#[test]
fn metadata_matches_ceilometer_for_every_nova_xml_variant() {
    let cases: Vec<Case> = (0..).zip(generated()).map(generated_case).collect();
    assert_eq!(cases.len(), 2 * 2 * 3 * 3 * 3 * 4 * 3);
    let answers = compare(&cases);
    assert!(answers.iter().all(|answer| !answer.is_null()));
}

fn generated_case((number, xml): (i64, String)) -> Case {
    Case {
        xml,
        state: number % 8,
    }
}

#[test]
fn disks_and_interfaces_match_ceilometer() {
    let all = FIXTURES.map(fixture);
    let cases = all.each_ref().map(|xml| json!({"xml": xml}));
    let answers = run_ceilometer("devices", &cases);
    for (xml, answer) in all.iter().zip(&answers) {
        let domain = parse(xml);
        let interfaces = domain.interfaces.iter();
        let interfaces: Vec<Json> = interfaces
            .map(|interface| metadata_to_json(&interface.metadata))
            .collect();
        assert_eq!(
            &json!({"disks": domain.disks, "interfaces": interfaces}),
            answer,
            "{xml}"
        );
    }
    assert_eq!(answers[0]["disks"], json!(["vda", "vdb"]));
    assert_eq!(answers[0]["interfaces"].as_array().unwrap().len(), 2);
}

/// Generates every combination of the elements that Nova versions write or omit.
fn generated() -> Vec<String> {
    let mut all = Vec::new();
    for namespace in ["1.0", "1.1"] {
        for prefix in ["nova:", ""] {
            all.extend(
                bodies(prefix)
                    .iter()
                    .map(|body| document(namespace, prefix, body)),
            );
        }
    }
    all
}

fn document(namespace: &str, prefix: &str, body: &str) -> String {
    let declared = if prefix.is_empty() { "" } else { ":nova" };
    format!(
        "<domain type='kvm'><name>instance-0000002a</name>\
         <uuid>6f0c2b1e-4d53-4b0a-8f55-0f6f6f1f7a2a</uuid><metadata><{prefix}instance \
         xmlns{declared}='http://openstack.org/xmlns/libvirt/nova/{namespace}'>{body}\
         </{prefix}instance></metadata><os><type arch='x86_64'>hvm</type></os></domain>"
    )
}

/// Generates the contents of the `instance` element. In the templates, `~` stands for the namespace prefix.
fn bodies(prefix: &str) -> Vec<String> {
    let ids = ["", "id=''", "id='42'"];
    let specs = [
        "",
        "<~extraSpecs/>",
        "<~extraSpecs><~extraSpec name='a:b'>&lt;1&gt;</~extraSpec><~extraSpec name='e'/>\
         <~extraSpec name='a:b'><![CDATA[2 & 3]]> and 4</~extraSpec></~extraSpecs>",
    ];
    let roots = [
        "",
        "<~root type='image' uuid='i-1'/>",
        "<~root type='volume' uuid='v-1'/><~root/>",
    ];
    let images = [
        "",
        "<~image/>",
        "<~image uuid=''><~minDisk/><~minRam>64</~minRam></~image>",
        "<~image uuid='i-2'><~diskFormat> raw </~diskFormat><~containerFormat>bare\
         </~containerFormat><~properties><~property name='min_ram'>1</~property>\
         <~property name='żółć'>日本</~property><~property name='x'>a<!-- b -->c</~property>\
         </~properties></~image>",
    ];
    let names = [
        "<~name/>",
        "<~name> two  words\n</~name>",
        "<~name>😀 &#x17c;'\"</~name>",
    ];
    let mut all = Vec::new();
    for (id, spec) in ids
        .iter()
        .flat_map(|id| specs.iter().map(move |spec| (id, spec)))
    {
        for (root, image) in roots
            .iter()
            .flat_map(|r| images.iter().map(move |i| (r, i)))
        {
            for name in names {
                let body = format!(
                    "{name}<~flavor name='f' {id}><~vcpus>2</~vcpus><~memory> 512\n</~memory>\
                     <~disk>+10</~disk><~ephemeral>-3</~ephemeral>{spec}</~flavor>\
                     <~owner><~user uuid='u'>x</~user><~project uuid='p'/></~owner>{root}{image}"
                );
                all.push(body.replace('~', prefix));
            }
        }
    }
    all
}
