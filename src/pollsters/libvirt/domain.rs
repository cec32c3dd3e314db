//! Parses libvirt domain XML into Ceilometer's instance metadata.
//!
//! Pure: no I/O and no clock.
//!
//! It follows Ceilometer 27 (`discover_libvirt_polling` in `compute/discovery.py` and `_get_metadata_from_object` in
//! `compute/pollsters/util.py`); the tests compare both on the same XML.
//!
//! Tenants control names and properties, so all are bounded to keep readings small enough to send.

use roxmltree::{Document, Node, ParsingOptions};
use sha2::{Digest, Sha224};

use crate::model::{Metadata, Value, metadata as entries};

/// The longest XML that is read, in bytes. A guest with a hundred disks has 60 KB; a longer one is
/// refused, and its instance is known by what libvirt says elsewhere.
const XML_BYTES_MAX: usize = 1 << 20;

/// The most elements, texts and comments in one XML. A guest with a hundred disks has 4,000; beyond
/// it the XML is refused as one that is too long.
const NODES_MAX: u32 = 65_536;

/// The most equals signs from one `<` to the next, which bounds the attributes of an element. A guest has
/// 20 of them at most. The parser compares each attribute with each other, which would take minutes for
/// what fits into [`XML_BYTES_MAX`]; an XML with more is refused.
const ATTRIBUTES_MAX: usize = 512;

/// The most times that an XML may say `xmlns`. A guest's says it twice. The parser compares each namespace
/// with all that hold around it; an XML with more is refused.
const NAMESPACES_MAX: usize = 256;

/// The longest name, id or property that is kept, in characters: Nova's own columns hold as many. The
/// rest of a longer text is cut off; a property whose name is longer, or an id, is left out.
const TEXT_CHARS_MAX: usize = 255;

/// The most properties of an image or of a flavor that are kept, as many as Nova lets one have. The
/// rest, in the order of the XML, is left out.
const PROPERTIES_MAX: usize = 128;

/// The most bytes that the properties of an image or of a flavor may have together, so that a
/// message with both fits into a datagram. What would go beyond is left out.
const PROPERTIES_BYTES_MAX: usize = 12 * 1024;

/// The most disks, and the most interfaces, of one domain that are kept; QEMU's PCI buses and Nova's
/// quotas end earlier. The rest is left out, and has no statistics.
const DEVICES_MAX: usize = 1024;

/// The namespaces of Nova's metadata, the newest first.
const NOVA_NAMESPACES: [&str; 2] = [
    "http://openstack.org/xmlns/libvirt/nova/1.1",
    "http://openstack.org/xmlns/libvirt/nova/1.0",
];

/// What libvirt knows about one domain.
#[derive(Debug, Clone, PartialEq)]
pub struct Domain {
    /// Its UUID, which is Nova's id of the instance.
    pub uuid: String,
    /// Its name on this host, such as `instance-0000002a`.
    pub name: String,
    /// What Nova wrote about it; None for a guest that isn't Nova's, or whose metadata lacks what
    /// Nova always writes (flavor, owner, name), as Ceilometer skips both.
    pub nova: Option<Nova>,
    /// The names in the guest of the disks that have something in them, such as `vda`. libvirt gives their
    /// statistics by these names, and an empty drive has none.
    pub disks: Vec<String>,
    /// Its interfaces that have a name and an address.
    pub interfaces: Vec<Interface>,
    /// Its writable disks, without the config drive.
    pub(super) disk_sources: Vec<DiskSource>,
    /// Those of them that are neither Cinder volumes nor swap. Nova rebuilds them on a host that does not have them.
    pub(super) nova_disks: Vec<DiskSource>,
    /// How many of them are Cinder volumes.
    pub(super) volumes: usize,
    pub(super) has_encrypted_volume: bool,
    pub(super) has_tpm: bool,
    /// What is said about it wherever it runs, in whichever state.
    metadata: Metadata,
}

/// Where libvirt finds a disk.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum DiskSource {
    File(String),
    Block(String),
    Network {
        protocol: String,
        host: Option<String>,
        /// All its hosts, each with its port if it has one.
        servers: Vec<String>,
        name: String,
    },
    /// Another type of disk, or one with an incomplete source.
    Other(String),
}

impl DiskSource {
    /// Its path or name.
    pub(super) fn location(&self) -> &str {
        match self {
            DiskSource::File(path) | DiskSource::Block(path) => path,
            DiskSource::Network { name, .. } => name,
            DiskSource::Other(_) => "",
        }
    }

    /// Whether it is the swap disk that a flavor adds, which holds nothing that survives a reboot.
    pub(super) fn is_swap(&self) -> bool {
        self.location().ends_with("disk.swap")
    }
}

/// What Nova wrote into the domain about its instance, beside what is metadata alone.
#[derive(Debug, Clone, PartialEq)]
pub struct Nova {
    /// The name that its owner gave it.
    pub display_name: Option<String>,
    /// Who owns it.
    pub user_id: String,
    /// The owner's project.
    pub project_id: String,
    /// The flavor's root disk in GiB, as Ceilometer reckons it.
    pub root_disk: i64,
    /// Its ephemeral disks.
    pub ephemeral: i64,
}

/// An interface of a domain.
#[derive(Debug, Clone, PartialEq)]
pub struct Interface {
    /// Its name on this host, such as `tap0d1e2f3a-4b`, by which libvirt gives its statistics.
    pub name: String,
    /// The filter that it runs through.
    pub fref: Option<String>,
    /// What Ceilometer's meters of an interface say about it: `name`, `mac`, `fref` and
    /// `parameters`, among them `interfaceid` and `bridge`.
    pub metadata: Metadata,
}

/// Why a text is no domain.
#[derive(Debug, thiserror::Error)]
pub enum DomainError {
    /// Longer than is read.
    #[error("failed to parse the domain XML: {0} bytes exceed the limit of {XML_BYTES_MAX}")]
    TooLong(usize),
    /// With more attributes or namespaces than can be compared in time.
    #[error(
        "failed to parse the domain XML: more than {ATTRIBUTES_MAX} attributes in an element or \
         {NAMESPACES_MAX} namespaces"
    )]
    TooIntricate,
    /// Not well formed, with a document type, or with too many elements.
    #[error("failed to parse the domain XML")]
    Unreadable(#[source] roxmltree::Error),
    /// An element that every domain has is missing, empty or too long.
    #[error("failed to parse the domain XML: <{0}> is missing or invalid")]
    Lacks(&'static str),
}

/// Reads what `virDomainGetXMLDesc` gives.
pub fn parse(xml: &str) -> Result<Domain, DomainError> {
    if xml.len() > XML_BYTES_MAX {
        return Err(DomainError::TooLong(xml.len()));
    }
    let mut tags = xml.split('<');
    if tags.any(|tag| tag.matches('=').count() > ATTRIBUTES_MAX)
        || xml.matches("xmlns").count() > NAMESPACES_MAX
    {
        return Err(DomainError::TooIntricate);
    }
    let options = ParsingOptions {
        allow_dtd: false,
        nodes_limit: NODES_MAX,
        entity_resolver: None,
    };
    let document = Document::parse_with_options(xml, options).map_err(DomainError::Unreadable)?;
    let root = document.root_element();
    if !root.has_tag_name("domain") {
        return Err(DomainError::Lacks("domain"));
    }
    let (uuid, name) = (required(root, "uuid")?, required(root, "name")?);
    let os_type = path(root, ["os", "type"]);
    let architecture = os_type.and_then(|os_type| attribute(os_type, "arch"));
    let (nova, of_nova) = nova_element(root).and_then(nova).unzip();
    let mut metadata = entries([
        ("display_name", name.as_str().into()),
        ("name", name.as_str().into()),
        ("instance_id", uuid.as_str().into()),
        ("os_type", or_null(os_type.and_then(text))),
        ("architecture", or_null(architecture)),
    ]);
    metadata.extend(of_nova.unwrap_or_default());
    let (volumes, others): (Vec<_>, Vec<_>) = devices(root, "disk").partition(is_volume);
    let others = others.into_iter().filter_map(disk_source);
    Ok(Domain {
        nova_disks: others.filter(|disk| !disk.is_swap()).collect(),
        volumes: volumes.len(),
        has_encrypted_volume: volumes.iter().any(is_encrypted),
        has_tpm: devices(root, "tpm").next().is_some(),
        uuid,
        name,
        nova,
        disks: devices(root, "disk").filter_map(disk).collect(),
        disk_sources: devices(root, "disk").filter_map(disk_source).collect(),
        interfaces: devices(root, "interface").filter_map(interface).collect(),
        metadata,
    })
}

impl Domain {
    /// The metadata of the instance in Ceilometer's own meters (`instance`, `power.state` and the
    /// statistics), as current Ceilometer has it with `instance_discovery_method =
    /// libvirt_metadata`: `host` is the name of this node, `state` a `virDomainState`.
    ///
    /// Two things differ. A state that only a later libvirt knows is null in `state` and in `status`;
    /// Ceilometer fails. And of a guest that isn't Nova's, which Ceilometer skips, there is what can be
    /// known: `display_name` and `name` (both the domain's name), `instance_id`, `instance_host`,
    /// `status`, `state`, `os_type` and `architecture`. `host`, a hash of the project, is not.
    pub fn instance_metadata(&self, host: &str, state: i64) -> Metadata {
        let (status, power_state) = match state {
            0 => (Some("building"), Some("pending")),
            1 | 2 => (Some("active"), Some("running")),
            3 => (Some("paused"), Some("paused")),
            4 | 5 => (Some("stopped"), Some("shutdown")),
            6 => (Some("error"), Some("crashed")),
            7 => (Some("suspended"), Some("suspended")),
            _ => (None, None),
        };
        let mut metadata = self.metadata.clone();
        metadata.extend(entries([
            ("instance_host", host.into()),
            ("status", or_null(status)),
            ("state", or_null(power_state)),
        ]));
        if let Some(nova) = &self.nova {
            // Nova's `hostId`: the same for all of a project's instances on a host, and telling it nothing else.
            let digest = Sha224::digest(format!("{}{host}", nova.project_id));
            metadata.insert(
                "host".to_owned(),
                base16ct::lower::encode_string(&digest).into(),
            );
        }
        metadata
    }
}

fn or_null(text: Option<impl Into<Value>>) -> Value {
    text.map_or(Value::Null, Into::into)
}

fn map(entries: Metadata) -> Value {
    Value::Map(entries.into_iter().collect())
}

/// Nova's element, whatever it is called: libvirt finds metadata by its namespace alone.
fn nova_element<'a>(root: Node<'a, 'a>) -> Option<Node<'a, 'a>> {
    let metadata = child(root, "metadata")?;
    let within = |namespace: &str| {
        let mut elements = metadata.children().filter(Node::is_element);
        elements.find(|node| node.tag_name().namespace() == Some(namespace))
    };
    NOVA_NAMESPACES.into_iter().find_map(within)
}

fn nova(instance: Node<'_, '_>) -> Option<(Nova, Metadata)> {
    let nova_flavor = child(instance, "flavor")?;
    // 0 if there is no such element; None if it holds no number.
    let number = |name| match child(nova_flavor, name) {
        Some(element) => element.text()?.trim().parse::<i64>().ok(),
        None => Some(0),
    };
    let integer = |number: i64| Value::Int(number.into());
    let (vcpus, ram, swap) = (number("vcpus")?, number("memory")?, number("swap")?);
    let (disk, ephemeral) = (number("disk")?, number("ephemeral")?);
    let nova = Nova {
        display_name: text(child(instance, "name")?),
        user_id: id(path(instance, ["owner", "user"])?)?,
        project_id: id(path(instance, ["owner", "project"])?)?,
        root_disk: disk.saturating_sub(ephemeral),
        ephemeral,
    };
    let name = attribute(nova_flavor, "name")?;
    let flavor_id = attribute(nova_flavor, "id").filter(|id| !id.is_empty());
    let mut flavor = entries([
        // Before 2025.2 Nova wrote no id.
        ("id", flavor_id.unwrap_or_else(|| name.clone()).into()),
        ("name", name.as_str().into()),
        ("vcpus", integer(vcpus)),
        ("ram", integer(ram)),
        ("disk", integer(disk)),
        ("ephemeral", integer(ephemeral)),
        ("swap", integer(swap)),
    ]);
    if let Some(specs) = child(nova_flavor, "extraSpecs") {
        let specs = bounded(named(children(specs, "extraSpec")));
        flavor.insert("extra_specs".to_owned(), map(specs));
    }
    // Who booted from a volume has no image.
    let mut roots = children(instance, "root");
    let image = roots.find(|root| root.attribute("type") == Some("image"));
    let image = image.and_then(id);
    let image_map = image.as_deref().map(|id| map(entries([("id", id.into())])));
    let mut metadata = entries([
        ("display_name", or_null(nova.display_name.as_deref())),
        ("instance_type", name.into()),
        ("flavor", map(flavor)),
        ("task_state", "".into()),
        ("image", or_null(image_map)),
        ("image_ref", or_null(image)),
        ("image_ref_url", Value::Null),
        ("vcpus", integer(vcpus)),
        ("memory_mb", integer(ram)),
        ("disk_gb", integer(disk)),
        ("ephemeral_gb", integer(ephemeral)),
        ("root_gb", integer(nova.root_disk)),
    ]);
    let image_meta = child(instance, "image").map(image_meta).unwrap_or_default();
    if !image_meta.is_empty() {
        metadata.insert("image_meta".to_owned(), map(image_meta));
    }
    Some((nova, metadata))
}

fn image_meta(image: Node<'_, '_>) -> Metadata {
    let base = image.attribute("uuid");
    let base = base.map(|uuid| ("base_image_ref", Some(uuid)));
    let about = [
        ("container_format", "containerFormat"),
        ("disk_format", "diskFormat"),
        ("min_disk", "minDisk"),
        ("min_ram", "minRam"),
    ];
    let about = about
        .into_iter()
        .filter_map(|(key, name)| child(image, name).map(|node| (key, node.text())));
    let own = child(image, "properties").into_iter();
    let own = own.flat_map(|list| named(children(list, "property")));
    bounded(base.into_iter().chain(about).chain(own))
}

/// The texts of elements by their attribute `name`.
fn named<'a>(
    nodes: impl Iterator<Item = Node<'a, 'a>>,
) -> impl Iterator<Item = (&'a str, Option<&'a str>)> {
    nodes.filter_map(|node| Some((node.attribute("name")?, node.text())))
}

/// What fits of these, the last of several with one name.
fn bounded<'a>(pairs: impl Iterator<Item = (impl Into<String>, Option<&'a str>)>) -> Metadata {
    let mut kept = Metadata::new();
    let mut bytes = 0;
    for (key, text) in pairs {
        let (key, text) = (key.into(), text.map(cut));
        let more = key.len() + text.as_ref().map_or(0, String::len);
        let fits = is_short(&key)
            && bytes + more <= PROPERTIES_BYTES_MAX
            && (kept.len() < PROPERTIES_MAX || kept.contains_key(&key));
        if fits {
            bytes += more;
            kept.insert(key, or_null(text));
        }
    }
    kept
}

fn devices<'a>(root: Node<'a, 'a>, name: &'static str) -> impl Iterator<Item = Node<'a, 'a>> {
    let devices = children(root, "devices");
    devices
        .flat_map(move |devices| children(devices, name))
        .take(DEVICES_MAX)
}

fn disk(node: Node<'_, '_>) -> Option<String> {
    child(node, "source")?;
    attribute(child(node, "target")?, "dev").filter(|device| !device.is_empty())
}

/// Nova gives a volume its ID as the serial number, and its other disks none.
fn is_volume(disk: &Node<'_, '_>) -> bool {
    let serial = child(*disk, "serial").and_then(|serial| serial.text());
    serial.is_some_and(|serial| uuid::Uuid::try_parse(serial).is_ok())
}

/// QEMU decrypts LUKS version 1 itself. For other formats, os-brick points its link to a dm-crypt device.
fn is_encrypted(disk: &Node<'_, '_>) -> bool {
    let device = child(*disk, "source").and_then(|source| source.attribute("dev"));
    disk.descendants().any(|it| it.has_tag_name("encryption"))
        || device.is_some_and(|path| path.contains("/os-brick+"))
}

fn disk_source(disk: Node<'_, '_>) -> Option<DiskSource> {
    let source = child(disk, "source");
    let mut locations = ["file", "dev", "name"].into_iter();
    let location = locations.find_map(|key| attribute(source?, key));
    // Nova attaches a vfat config drive as a writable disk.
    let is_config_drive = location.as_deref().is_some_and(|location| {
        location
            .trim_end_matches(".rescue")
            .ends_with("disk.config")
    });
    if is_config_drive
        || matches!(disk.attribute("device"), Some("cdrom" | "floppy"))
        || child(disk, "readonly").is_some()
    {
        return None;
    }
    let kind = attribute(disk, "type").unwrap_or_else(|| "file".to_owned());
    Some(match (kind.as_str(), source.zip(location)) {
        ("file", Some((_, path))) => DiskSource::File(path),
        ("block", Some((_, path))) => DiskSource::Block(path),
        ("network", Some((source, name))) => DiskSource::Network {
            protocol: attribute(source, "protocol").unwrap_or(kind),
            host: child(source, "host").and_then(|host| attribute(host, "name")),
            servers: children(source, "host").filter_map(server).collect(),
            name,
        },
        _ => DiskSource::Other(kind),
    })
}

fn server(host: Node<'_, '_>) -> Option<String> {
    let name = attribute(host, "name")?;
    Some(match attribute(host, "port") {
        Some(port) if name.contains(':') && !name.starts_with('[') => format!("[{name}]:{port}"),
        Some(port) => format!("{name}:{port}"),
        None => name,
    })
}

fn interface(node: Node<'_, '_>) -> Option<Interface> {
    let name = attribute(child(node, "target")?, "dev")?;
    let mac = attribute(child(node, "mac")?, "address")?;
    let fref = child(node, "filterref").and_then(|filter| attribute(filter, "filter"));
    let filters = children(node, "filterref").flat_map(|filter| children(filter, "parameter"));
    let mut parameters = bounded(filters.filter_map(|parameter| {
        let name = parameter.attribute("name")?.to_lowercase();
        Some((name, parameter.attribute("value")))
    }));
    let port = path(node, ["virtualport", "parameters"]);
    let port_id = port.and_then(|port| attribute(port, "interfaceid"));
    let bridge = child(node, "source").and_then(|source| attribute(source, "bridge"));
    parameters.extend(entries([
        ("interfaceid", or_null(port_id)),
        ("bridge", or_null(bridge)),
    ]));
    let metadata = entries([
        ("name", name.as_str().into()),
        ("mac", mac.into()),
        ("fref", or_null(fref.as_deref())),
        ("parameters", map(parameters)),
    ]);
    Some(Interface {
        name,
        fref,
        metadata,
    })
}

/// Children of this name, in the namespace of their parent or in none: libvirt takes Nova's
/// namespace away before Ceilometer looks.
fn children<'a>(node: Node<'a, 'a>, name: &'static str) -> impl Iterator<Item = Node<'a, 'a>> {
    let namespace = node.tag_name().namespace();
    node.children().filter(move |child| {
        let tag = child.tag_name();
        let is_near = tag.namespace().is_none() || tag.namespace() == namespace;
        child.is_element() && tag.name() == name && is_near
    })
}

fn child<'a>(node: Node<'a, 'a>, name: &'static str) -> Option<Node<'a, 'a>> {
    children(node, name).next()
}

/// The first grandchild of these names, whichever child it is in.
fn path<'a>(node: Node<'a, 'a>, [outer, inner]: [&'static str; 2]) -> Option<Node<'a, 'a>> {
    children(node, outer).find_map(|outer| child(outer, inner))
}

fn text(node: Node<'_, '_>) -> Option<String> {
    node.text().map(cut)
}

fn attribute(node: Node<'_, '_>, name: &str) -> Option<String> {
    node.attribute(name).map(cut)
}

/// The id in `uuid`. A part of one would be another one, so a long one is none.
fn id(node: Node<'_, '_>) -> Option<String> {
    let id = node.attribute("uuid").filter(|id| is_short(id));
    id.map(str::to_owned)
}

fn required(root: Node<'_, '_>, name: &'static str) -> Result<String, DomainError> {
    let found = child(root, name).and_then(|node| node.text());
    found
        .map(str::trim)
        .filter(|text| !text.is_empty() && is_short(text))
        .map(str::to_owned)
        .ok_or(DomainError::Lacks(name))
}

fn is_short(text: &str) -> bool {
    text.chars().nth(TEXT_CHARS_MAX).is_none()
}

fn cut(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn document(body: &str) -> String {
        format!("<domain><name>guest</name><uuid>u-1</uuid>{body}</domain>")
    }

    fn of_nova(body: &str) -> String {
        document(&format!(
            "<metadata><nova:instance xmlns:nova='http://openstack.org/xmlns/libvirt/nova/1.1'>\
             {body}</nova:instance></metadata>"
        ))
    }

    /// What Nova always writes, with this inside of the flavor and this behind it.
    fn complete(in_flavor: &str, behind: &str) -> String {
        of_nova(&format!(
            "<nova:name>n</nova:name><nova:flavor name='f'>{in_flavor}</nova:flavor><nova:owner>\
             <nova:user uuid='u'/><nova:project uuid='p'/></nova:owner>{behind}"
        ))
    }

    fn nova_of(xml: &str) -> Option<Nova> {
        parse(xml).unwrap().nova
    }

    #[test]
    fn a_guest_of_nobody_says_what_can_be_known() {
        let xml = document("<os><type arch='x86_64'>hvm</type></os>");
        let domain = parse(&xml).unwrap();
        assert_eq!(domain.nova, None);
        let metadata = domain.instance_metadata("n", 3);
        let expected = entries([
            ("display_name", "guest".into()),
            ("name", "guest".into()),
            ("instance_id", "u-1".into()),
            ("instance_host", "n".into()),
            ("status", "paused".into()),
            ("state", "paused".into()),
            ("os_type", "hvm".into()),
            ("architecture", "x86_64".into()),
        ]);
        assert_eq!(metadata, expected);
    }

    #[test]
    fn a_state_of_the_future_is_null() {
        let domain = parse(&document("")).unwrap();
        for state in [-1, 8, i64::MAX] {
            let metadata = domain.instance_metadata("n", state);
            assert_eq!(metadata["state"], Value::Null);
            assert_eq!(metadata["status"], Value::Null);
        }
    }

    #[test]
    fn what_is_no_domain_is_refused() {
        let refusals = [
            ("", "failed to parse the domain XML"),
            ("<domain>", "failed to parse the domain XML"),
            (
                "<!DOCTYPE d [<!ENTITY e 'x'>]><domain><name>&e;</name></domain>",
                "failed to parse the domain XML",
            ),
            (
                "<network><name>n</name><uuid>u</uuid></network>",
                "failed to parse the domain XML: <domain> is missing or invalid",
            ),
            (
                "<domain><name>n</name></domain>",
                "failed to parse the domain XML: <uuid> is missing or invalid",
            ),
            (
                "<domain><uuid>u</uuid><name> </name></domain>",
                "failed to parse the domain XML: <name> is missing or invalid",
            ),
        ];
        for (xml, message) in refusals {
            assert_eq!(parse(xml).unwrap_err().to_string(), message, "{xml}");
        }
    }

    #[test]
    fn incomplete_metadata_is_none() {
        let whole = complete("", "");
        assert!(nova_of(&whole).is_some());
        let damaged = [
            ("<nova:name>n</nova:name>", ""),
            ("name='f'", ""),
            ("<nova:user uuid='u'/>", ""),
            ("<nova:project uuid='p'/>", "<nova:project/>"),
            ("name='f'>", "name='f'><nova:vcpus>two</nova:vcpus>"),
            (
                "name='f'>",
                "name='f'><nova:vcpus>9223372036854775808</nova:vcpus>",
            ),
            ("name='f'>", "name='f'><nova:disk/>"),
            ("nova/1.1", "nova/2.0"),
        ];
        for (part, instead) in damaged {
            assert!(whole.contains(part), "{part}");
            let xml = whole.replace(part, instead);
            assert_eq!(nova_of(&xml), None, "{xml}");
        }
    }

    #[test]
    fn a_whole_xml_is_bounded() {
        let with = |count: usize| document(&" ".repeat(count));
        let empty = with(0).len();
        assert!(parse(&with(XML_BYTES_MAX - empty)).is_ok());
        let too_long = parse(&with(XML_BYTES_MAX - empty + 1)).unwrap_err();
        assert_eq!(
            too_long.to_string(),
            "failed to parse the domain XML: 1048577 bytes exceed the limit of 1048576"
        );
        // The root, the domain, name and uuid with their texts.
        let with = |count: usize| parse(&document(&"<a/>".repeat(count)));
        let most = usize::try_from(NODES_MAX).unwrap() - 6;
        assert!(with(most).is_ok());
        let too_many = with(most + 1).unwrap_err();
        assert!(matches!(
            too_many,
            DomainError::Unreadable(roxmltree::Error::NodesLimitReached)
        ));
    }

    #[test]
    fn depth_needs_no_stack() {
        let read = || {
            let deep = "<a>".repeat(30_000) + &"</a>".repeat(30_000);
            let plain = parse(&document(&deep)).is_ok();
            let deep = "<nova:x>".repeat(30_000) + &"</nova:x>".repeat(30_000);
            (plain, nova_of(&complete("", &deep)).is_some())
        };
        let small = std::thread::Builder::new().stack_size(256 * 1024);
        let found = small.spawn(read).unwrap().join().unwrap();
        assert_eq!(found, (true, true));
    }

    #[test]
    fn attributes_and_namespaces_are_bounded() {
        let attributes = |count: usize| {
            let attributes = (0..count).map(|n| format!(" a{n}='x' "));
            parse(&document(&format!(
                "<x{}/>",
                attributes.collect::<String>()
            )))
        };
        assert!(attributes(ATTRIBUTES_MAX).is_ok());
        let refused = attributes(ATTRIBUTES_MAX + 1).unwrap_err();
        assert_eq!(
            refused.to_string(),
            "failed to parse the domain XML: more than 512 attributes in an element or 256 \
             namespaces"
        );
        let namespaces = |count: usize| {
            let nested = (0..count).map(|n| format!("<x xmlns:a{n}='b{n}'>"));
            let nested = nested.collect::<String>() + &"</x>".repeat(count);
            parse(&document(&nested))
        };
        assert!(namespaces(NAMESPACES_MAX).is_ok());
        assert!(namespaces(NAMESPACES_MAX + 1).is_err());
    }

    #[test]
    fn nothing_hides_attributes_and_namespaces() {
        let much = " xmlns:a='=' ".repeat(200);
        for harmless in [
            format!("<x>{much}</x>"),
            format!("<x a=\"{much} >\"/>"),
            format!("<!-- {much} it's < -->"),
            format!("<![CDATA[ <a {much} > ' ]]>"),
            format!("<?x <a {much} ' ?>"),
        ] {
            assert!(parse(&document(&harmless)).is_ok(), "{harmless}");
            let hidden = "<x xmlns:a='b'>".repeat(300) + &"</x>".repeat(300);
            let both = parse(&document(&(harmless + &hidden)));
            assert!(matches!(both, Err(DomainError::TooIntricate)));
        }
    }

    #[test]
    fn texts_are_cut_and_ids_are_whole() {
        let long = "ż".repeat(TEXT_CHARS_MAX + 1);
        let xml = complete("", "").replace(">n<", &format!(">{long}<"));
        let name = nova_of(&xml).unwrap().display_name.unwrap();
        assert_eq!(name, "ż".repeat(TEXT_CHARS_MAX));
        let most = complete("", "").replace("'p'", &format!("'{}'", "p".repeat(TEXT_CHARS_MAX)));
        assert!(nova_of(&most).is_some());
        let beyond = complete("", "").replace("'p'", &format!("'{long}'"));
        assert_eq!(nova_of(&beyond), None);
        assert!(
            parse(&format!(
                "<domain><name>n</name><uuid>{long}</uuid></domain>"
            ))
            .is_err()
        );
    }

    /// The names of the extra specs that are kept of these.
    fn specs(pairs: impl Iterator<Item = (String, String)>) -> Vec<String> {
        let specs: String = pairs
            .map(|(name, text)| format!("<nova:extraSpec name='{name}'>{text}</nova:extraSpec>"))
            .collect();
        let xml = complete(&format!("<nova:extraSpecs>{specs}</nova:extraSpecs>"), "");
        let metadata = parse(&xml).unwrap().metadata;
        let flavor = metadata["flavor"].as_map().unwrap();
        let (_, specs) = flavor.iter().find(|(key, _)| key == "extra_specs").unwrap();
        let specs = specs.as_map().unwrap().iter();
        specs.map(|(name, _)| name.clone()).collect()
    }

    #[test]
    fn properties_are_bounded() {
        let many = |count: usize| (0..count).map(|n| (format!("k{n:03}"), "v".to_owned()));
        assert_eq!(specs(many(PROPERTIES_MAX)).len(), PROPERTIES_MAX);
        let cut = specs(many(PROPERTIES_MAX + 1));
        assert_eq!(cut.len(), PROPERTIES_MAX);
        assert!(!cut.contains(&"k128".to_owned()), "the last is left out");

        // 256 bytes each.
        let large = |count: usize| (0..count).map(|n| (format!("k{n:03}"), "v".repeat(252)));
        let most = PROPERTIES_BYTES_MAX / 256;
        assert_eq!(specs(large(most)).len(), most);
        assert_eq!(specs(large(most + 1)).len(), most);

        let long = |chars: usize| ["ż".repeat(chars)].into_iter().map(|k| (k, "v".to_owned()));
        assert_eq!(specs(long(TEXT_CHARS_MAX)).len(), 1);
        assert_eq!(specs(long(TEXT_CHARS_MAX + 1)).len(), 0);
    }

    #[test]
    fn metadata_at_its_bounds_fits_into_a_datagram() {
        let wide = "\u{10ffff}".repeat(TEXT_CHARS_MAX);
        let list = |element: &str| -> String {
            let properties = (0..PROPERTIES_MAX)
                .map(|n| format!("<nova:{element} name='{n:03}'>{wide}</nova:{element}>"));
            properties.collect()
        };
        let specs = format!("<nova:extraSpecs>{}</nova:extraSpecs>", list("extraSpec"));
        let image = format!(
            "<nova:image><nova:properties>{}</nova:properties></nova:image>\
             <nova:root type='image' uuid='{wide}'/>",
            list("property")
        );
        let xml = complete(&specs, &image)
            .replace(">n<", &format!(">{wide}<"))
            .replace("'f'", &format!("'{wide}'"))
            .replace(">guest<", &format!(">{wide}<"));
        let metadata = parse(&xml).unwrap().instance_metadata("n", 1);
        assert!(metadata.contains_key("image_meta"));
        let bytes: usize = metadata
            .iter()
            .map(|(key, value)| key.len() + size(value))
            .sum();
        assert!(bytes < 40_000, "{bytes}");
    }

    /// More than msgpack takes.
    fn size(value: &Value) -> usize {
        9 + match value {
            Value::Text(text) => text.len(),
            Value::Map(entries) => entries.iter().map(|(k, v)| 5 + k.len() + size(v)).sum(),
            _ => 0,
        }
    }

    #[test]
    fn devices_are_bounded() {
        let disks = "<disk><source/><target dev='vda'/></disk>".repeat(DEVICES_MAX + 1);
        let interface = "<interface><target dev='t'/><mac address='m'/></interface>";
        let interfaces = interface.repeat(DEVICES_MAX + 1);
        let xml = document(&format!("<devices>{disks}{interfaces}</devices>"));
        let domain = parse(&xml).unwrap();
        assert_eq!(domain.disks.len(), DEVICES_MAX);
        assert_eq!(domain.interfaces.len(), DEVICES_MAX);
    }

    proptest::proptest! {
        #[test]
        fn damaged_xml_never_panics(at in 0..2000usize, cut in 0..80usize, junk in ".{0,12}") {
            let whole = include_str!("../../../tests/fixtures/domains/image.xml");
            let characters: Vec<char> = whole.chars().collect();
            let head: String = characters.iter().take(at).collect();
            let tail: String = characters.iter().skip(at + cut).collect();
            if let Ok(domain) = parse(&(head + &junk + &tail)) {
                domain.instance_metadata("n", 1);
            }
        }
    }
}
