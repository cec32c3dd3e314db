//! Reads the STONITH resources of a Pacemaker CIB.
//!
//! The CIB (Cluster Information Base) is Pacemaker's XML configuration, and a STONITH resource is a fence device in it.
//! A resource is a `primitive` element. Its values are `nvpair` elements, which are grouped in sets. A resource can
//! inherit sets from a `template`, and `id-ref` refers to a set or pair that is defined elsewhere.
//!
//! Pure: no I/O and no clock.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;

use roxmltree::{Node, NodeId};

use super::builder::{DEVICES_MAX, ImportBuilder, OPTIONS_MAX, too_many_devices};
use super::entry::Entry;
use super::topology::Topology;
use super::{bmc, pacemaker, xml};
use crate::problem::Problem;

/// The parameters of Linux-HA's plug-in `external/ipmi`, with the options of `fence_ipmilan`.
const PLUGIN_PARAMETERS: [(&str, &str); 5] = [
    ("hostname", "host"),
    ("ipaddr", "ip"),
    ("userid", "username"),
    ("passwd", "password"),
    ("priv", "privlvl"),
];

/// The tag of a set of parameters, which Pacemaker passes to the agent.
const PARAMETERS: &str = "instance_attributes";
/// The tag of a set of meta attributes, such as `target-role`, which control Pacemaker itself.
const META: &str = "meta_attributes";

/// The names and values of a resource's parameters or meta attributes.
#[derive(Default, Clone)]
struct Values<'a> {
    pairs: BTreeMap<&'a str, &'a str>,
    /// Whether a rule decides which values apply.
    has_rule: bool,
}

/// A STONITH resource, with its references resolved.
struct Stonith<'a> {
    id: &'a str,
    line: usize,
    agent: &'a str,
    parameters: Values<'a>,
    is_disabled: bool,
}

struct Cib<'a, 'input> {
    /// The elements that others may refer to.
    by_id: HashMap<&'a str, Node<'a, 'input>>,
    /// The values of each element that has been read. Many resources can share a template, a group or a set.
    values_cache: HashMap<(NodeId, &'static str), Rc<Values<'a>>>,
}

/// Adds the fence devices of a CIB to the import builder, which validates and collects them.
pub(super) fn read(text: &str, builder: &mut ImportBuilder) -> Result<(), Problem> {
    builder.record_format("a Pacemaker CIB");
    let document = xml::parse(text.trim_start())?;
    // Counting the devices takes a fraction of the time to read them.
    let is_device =
        |node: &Node| node.has_tag_name("primitive") && node.attribute("class") == Some("stonith");
    if document.descendants().filter(is_device).count() > DEVICES_MAX {
        return Err(Problem::of_file(too_many_devices()));
    }
    let topology = Topology::read(document.root())?;
    let referable_tags = ["template", PARAMETERS, META, "nvpair"];
    let by_id = document
        .descendants()
        .filter(|node| referable_tags.contains(&node.tag_name().name()))
        .filter_map(|node| Some((node.attribute("id")?, node)))
        .collect();
    let mut cib = Cib {
        by_id,
        values_cache: HashMap::new(),
    };

    // Count the lines incrementally, so that the text is scanned only once.
    let mut line = 1;
    let mut counted_until = 0;
    // The document was parsed without the leading white space, so its offsets lack that many bytes.
    let trimmed_bytes = text.len() - text.trim_start().len();
    let resources = document
        .descendants()
        .filter(|node| node.has_tag_name("primitive"));
    for resource in resources {
        let start = trimmed_bytes + resource.range().start;
        let skipped = text.get(counted_until..start).unwrap_or_default();
        line += skipped.matches('\n').count();
        counted_until = start;
        let stonith = cib
            .read_stonith(resource, line)
            .map_err(|message| Problem::at(line, message))?;
        if let Some(stonith) = stonith {
            stonith.import(&topology, builder)?;
        }
    }
    Ok(())
}

impl<'a> Stonith<'a> {
    /// Adds the resource's devices to the builder.
    fn import(&self, topology: &Topology<'a>, builder: &mut ImportBuilder) -> Result<(), Problem> {
        let parameters = &self.parameters.pairs;
        let has_address = parameters.contains_key("ip") || parameters.contains_key("ipaddr");
        if has_address {
            return self.add_entry(self.build_entry(), topology, builder);
        }

        // Without an address, the agent uses its port as the BMC's address. A `pcmk_host_map` such as
        // `n1:10.0.0.1;n2:10.0.0.2` gives each host its own port, so the resource then stands for several BMCs.
        if let Some(&map) = parameters.get("pcmk_host_map")
            && bmc::is_bmc(self.agent)
        {
            for (host, port) in pacemaker::host_map(map) {
                let mut entry = self.build_entry();
                entry
                    .settings
                    .retain(|setting| !setting.name.starts_with("pcmk_host_"));
                entry.set("host", "pcmk_host_map", host);
                entry.set("ip", "pcmk_host_map", port.replace('\\', ""));
                self.add_entry(entry, topology, builder)?;
            }
            return Ok(());
        }
        let mut entry = self.build_entry();
        use_port_as_address(&mut entry);
        self.add_entry(entry, topology, builder)
    }

    /// Gives one of the resource's devices its host and fence level, and adds it to the builder.
    fn add_entry(
        &self,
        mut entry: Entry<'a>,
        topology: &Topology<'a>,
        builder: &mut ImportBuilder,
    ) -> Result<(), Problem> {
        pacemaker::set_host(&mut entry)?;
        if bmc::is_bmc(entry.get("agent").unwrap_or_default()) {
            if self.parameters.has_rule {
                entry.skip("rules choose its parameters; add it by hand");
            } else if self.is_disabled {
                entry.skip("the resource is disabled; remove its target-role to import it");
            }
            topology.assign_level(self.id, &mut entry);
        }
        builder.add(entry)
    }

    /// Describes the resource as one device.
    fn build_entry(&self) -> Entry<'a> {
        let mut entry = Entry {
            defaults_to_lanplus: false,
            ..Entry::new(self.line)
        };
        if self.agent == "external/ipmi" {
            entry.set("agent", "type", "ipmi");
            add_plugin_parameters(&mut entry, &self.parameters);
            return entry;
        }
        entry.set("agent", "type", self.agent);
        for (&key, &value) in &self.parameters.pairs {
            let name = if key == "hostname" { "host" } else { key };
            entry.set(name, key, value);
        }
        entry
    }
}

impl<'a, 'input> Cib<'a, 'input> {
    /// Reads a resource with all that it inherits. Returns None if it is not a STONITH resource.
    fn read_stonith(
        &mut self,
        resource: Node<'a, 'input>,
        line: usize,
    ) -> Result<Option<Stonith<'a>>, &'static str> {
        // A resource without a template defines its class and type itself, so it serves as its own template.
        let template = self.resolve_reference(resource, "template")?;
        if template.attribute("class") != Some("stonith") {
            return Ok(None);
        }
        Ok(Some(Stonith {
            id: resource.attribute("id").unwrap_or_default(),
            line,
            agent: template.attribute("type").unwrap_or("unknown"),
            parameters: self.merge_values([resource, template], PARAMETERS)?,
            is_disabled: self.is_disabled(resource, template)?,
        }))
    }

    /// Whether the resource's `target-role` is `stopped`.
    fn is_disabled(
        &mut self,
        resource: Node<'a, 'input>,
        template: Node<'a, 'input>,
    ) -> Result<bool, &'static str> {
        // A resource also inherits the meta attributes of its group and its clone, which are at most its two nearest
        // ancestors. `ancestors` starts with the resource itself, so that is skipped.
        let owners = [resource, template]
            .into_iter()
            .chain(resource.ancestors().skip(1).take(2));
        let meta = self.merge_values(owners, META)?;
        let role = meta.pairs.get("target-role");
        Ok(role.is_some_and(|role| role.eq_ignore_ascii_case("stopped")))
    }

    /// The element that an attribute of `node` refers to, or `node` if it lacks that attribute.
    fn resolve_reference(
        &self,
        node: Node<'a, 'input>,
        attribute: &str,
    ) -> Result<Node<'a, 'input>, &'static str> {
        let missing = "a template or id-ref is not in the file; export the whole configuration";
        match node.attribute(attribute) {
            Some(id) => self.by_id.get(id).copied().ok_or(missing),
            None => Ok(node),
        }
    }

    /// Merges the values of several elements. As in Pacemaker, the first value of a name counts. `set_tag` is
    /// [`PARAMETERS`] or [`META`].
    fn merge_values(
        &mut self,
        nodes: impl IntoIterator<Item = Node<'a, 'input>>,
        set_tag: &'static str,
    ) -> Result<Values<'a>, &'static str> {
        let mut all = Values::default();
        for node in nodes {
            let values = self.cached_values(node, set_tag)?;
            all.has_rule |= values.has_rule;
            for (name, value) in &values.pairs {
                all.add(name, value)?;
            }
        }
        Ok(all)
    }

    /// The values of one element. A set has its own values, and any other element has those of the sets within it.
    fn cached_values(
        &mut self,
        node: Node<'a, 'input>,
        set_tag: &'static str,
    ) -> Result<Rc<Values<'a>>, &'static str> {
        if let Some(values) = self.values_cache.get(&(node.id(), set_tag)) {
            return Ok(values.clone());
        }
        let values = if node.has_tag_name(set_tag) {
            self.read_set(node)?
        } else {
            let sets = self.sets_of(node, set_tag)?;
            self.merge_values(sets, set_tag)?
        };
        let values = Rc::new(values);
        self.values_cache
            .insert((node.id(), set_tag), values.clone());
        Ok(values)
    }

    fn read_set(&self, set: Node<'a, 'input>) -> Result<Values<'a>, &'static str> {
        let mut values = Values::default();
        for child in set.children() {
            values.has_rule |= child.has_tag_name("rule");
            if child.has_tag_name("nvpair") {
                let pair = self.resolve_reference(child, "id-ref")?;
                // A pair that refers to another may give the value a different name.
                if let Some(name) = child.attribute("name").or(pair.attribute("name"))
                    && let Some(value) = pair.attribute("value")
                {
                    values.add(name, value)?;
                }
            }
        }
        Ok(values)
    }

    /// An element's sets with this tag, the highest score first.
    fn sets_of(
        &self,
        owner: Node<'a, 'input>,
        set_tag: &'static str,
    ) -> Result<Vec<Node<'a, 'input>>, &'static str> {
        let mut sets = Vec::new();
        for child in owner.children().filter(|child| child.has_tag_name(set_tag)) {
            let set = self.resolve_reference(child, "id-ref")?;
            // A reference to anything but a set could lead back to the owner, and recurse without end.
            if set.has_tag_name(set_tag) {
                sets.push(set);
            }
        }
        if sets.len() > OPTIONS_MAX {
            return Err("a resource has too many sets of attributes");
        }
        sets.sort_by_key(|set| Reverse(parse_score(*set)));
        Ok(sets)
    }
}

impl<'a> Values<'a> {
    fn add(&mut self, name: &'a str, value: &'a str) -> Result<(), &'static str> {
        self.pairs.entry(name).or_insert(value);
        if self.pairs.len() > OPTIONS_MAX {
            Err("a resource has too many attributes")
        } else {
            Ok(())
        }
    }
}

/// Takes the parameter `port` or `plug` as the BMC's address, for a resource that has no other.
fn use_port_as_address(entry: &mut Entry<'_>) {
    for setting in &mut entry.settings {
        if matches!(setting.name, "port" | "plug") {
            setting.name = "ip";
        }
    }
}

fn parse_score(set: Node<'_, '_>) -> i64 {
    match set.attribute("score").unwrap_or_default() {
        "INFINITY" | "+INFINITY" => i64::MAX,
        "-INFINITY" => i64::MIN,
        score => score.parse().unwrap_or_default(),
    }
}

/// Translates the parameters of the plug-in `external/ipmi` to the options of `fence_ipmilan`.
fn add_plugin_parameters<'a>(entry: &mut Entry<'a>, parameters: &Values<'a>) {
    // With `passwd_method=file`, `passwd` is a path.
    let is_password_in_file = parameters.pairs.get("passwd_method") == Some(&"file");
    for (&key, &value) in &parameters.pairs {
        let translation = PLUGIN_PARAMETERS
            .iter()
            .find(|(parameter, _)| *parameter == key);
        if key.starts_with("pcmk_") {
            // Pacemaker's own parameters are the same for every agent.
            entry.set(key, key, value);
        } else if key == "passwd" && is_password_in_file {
            entry
                .unreadable
                .push(("password", "passwd names a file".to_owned()));
        } else if let Some((_, option)) = translation {
            entry.set(option, key, value);
        } else if key == "interface" && value == "lanplus" {
            entry.set("lanplus", key, "true");
        } else {
            entry.note_ignored_key(key);
        }
    }
}
