//! Parses libvirt domain XML into Ceilometer's instance metadata.
//!
//! Pure: no I/O and no clock.
//!
//! It follows Ceilometer 27 (`discover_libvirt_polling` in `compute/discovery.py` and `_get_metadata_from_object` in
//! `compute/pollsters/util.py`); the tests compare both on the same XML.
//!
//! Tenants control names and properties, so all are bounded to keep readings small enough to send.
//!
//! Nova adds an element of its own to the domain's XML, which holds the instance's name, owner, flavor and image.

use ha_model::{Metadata, Value, metadata as metadata_from};
use roxmltree::{Document, Node, ParsingOptions};
use sha2::{Digest, Sha224};

/// Maximum XML size in bytes. A guest with a hundred disks has 60 KB. Larger XML is rejected, and the instance is
/// reported with only the data from other libvirt calls.
const XML_BYTES_MAX: usize = 1 << 20;

/// Maximum number of elements, texts and comments in one document; beyond it the XML is rejected. A guest with a
/// hundred disks has 4,000.
const NODES_MAX: u32 = 65_536;

/// Maximum number of equals signs between one `<` and the next, which bounds an element's attributes; beyond it the XML
/// is rejected. A real guest has at most 20. Parsing is quadratic in the number of attributes, and could take minutes
/// within [`XML_BYTES_MAX`].
const ATTRIBUTES_MAX: usize = 512;

/// Maximum occurrences of `xmlns`; beyond it the XML is rejected. A real guest has two. The parser compares each
/// namespace with all those in scope.
const NAMESPACES_MAX: usize = 256;

/// Maximum length in characters of a name, ID or property, matching Nova's database columns. Longer text is truncated,
/// with two exceptions: an overlong ID is dropped, and so is a property with an overlong name.
const TEXT_CHARS_MAX: usize = 255;

/// Maximum number of image or flavor properties, matching Nova's limit. The rest, in document order, are dropped.
const PROPERTIES_MAX: usize = 128;

/// Maximum total size of an image's or a flavor's properties, so that a message with both fits into a datagram.
/// Properties that do not fit are dropped.
const PROPERTIES_BYTES_MAX: usize = 12 * 1024;

/// Maximum number of disks, and of interfaces, per domain; QEMU's PCI buses and Nova's quotas allow fewer. Further
/// devices are dropped and have no statistics.
const DEVICES_MAX: usize = 1024;

/// The namespaces of Nova's metadata, the newest first.
const NOVA_NAMESPACES: [&str; 2] = [
    "http://openstack.org/xmlns/libvirt/nova/1.1",
    "http://openstack.org/xmlns/libvirt/nova/1.0",
];

/// A parsed libvirt domain definition.
#[derive(Debug, Clone, PartialEq)]
pub struct Domain {
    /// The domain UUID, which is also the Nova instance ID.
    pub uuid: String,
    /// The libvirt domain name, such as `instance-0000002a`.
    pub name: String,
    /// Nova's metadata. `None` for a non-Nova guest or if a mandatory field (flavor, owner, name) is missing;
    /// Ceilometer skips both cases.
    pub nova: Option<Nova>,
    /// Target names, such as `vda`, of the disks that have a source. libvirt reports statistics under these names, and
    /// none for an empty drive.
    pub disks: Vec<String>,
    /// The interfaces that have a device name and a MAC address.
    pub interfaces: Vec<Interface>,
    /// The writable disks, without the config drive.
    pub(super) disk_sources: Vec<DiskSource>,
    /// The writable disks that are neither Cinder volumes nor swap. During an evacuation, Nova rebuilds these disks if
    /// the destination host cannot access them.
    pub(super) nova_disks: Vec<DiskSource>,
    /// The number of Cinder volumes.
    pub(super) volumes: usize,
    pub(super) has_encrypted_volume: bool,
    pub(super) has_tpm: bool,
    /// Whether libvirt keeps UEFI variables for the guest on this host.
    pub(super) has_nvram: bool,
    /// Whether the guest has a virtiofs device, through which Nova attaches a Manila share.
    pub(super) has_share: bool,
    /// The sample metadata that is independent of host and state.
    metadata: Metadata,
}

/// The source of a disk in the domain XML.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum DiskSource {
    File(String),
    Block(String),
    Network {
        protocol: String,
        host: Option<String>,
        /// All servers of the disk, each with its port if specified.
        servers: Vec<String>,
        name: String,
    },
    /// Another type of disk, or one with an incomplete source.
    Other(String),
}

impl DiskSource {
    /// Returns the disk's path or network name.
    pub(super) fn location(&self) -> &str {
        match self {
            DiskSource::File(path) | DiskSource::Block(path) => path,
            DiskSource::Network { name, .. } => name,
            DiskSource::Other(_) => "",
        }
    }

    /// Whether this is a flavor's swap disk, which holds nothing that survives a reboot.
    pub(super) fn is_swap(&self) -> bool {
        self.location().ends_with("disk.swap")
    }
}

/// The fields of Nova's domain metadata that are needed outside the sample metadata.
#[derive(Debug, Clone, PartialEq)]
pub struct Nova {
    /// The instance name chosen by its owner.
    pub display_name: Option<String>,
    /// The owner's user ID.
    pub user_id: String,
    /// The owner's project.
    pub project_id: String,
    /// The flavor's root disk size in GiB, computed as in Ceilometer.
    pub root_disk: i64,
    /// The flavor's ephemeral disk size in GiB.
    pub ephemeral: i64,
}

/// An interface of a domain.
#[derive(Debug, Clone, PartialEq)]
pub struct Interface {
    /// The host device name, such as `tap0d1e2f3a-4b`, under which libvirt reports statistics.
    pub name: String,
    /// The name of the interface's network filter.
    pub fref: Option<String>,
    /// Metadata for Ceilometer's interface meters: `name`, `mac`, `fref` and `parameters`, which include `interfaceid`
    /// and `bridge`.
    pub metadata: Metadata,
}

/// An error from parsing domain XML.
#[derive(Debug, thiserror::Error)]
pub enum DomainError {
    /// The XML exceeds the size limit.
    #[error("failed to parse the domain XML: {0} bytes exceed the limit of {XML_BYTES_MAX}")]
    TooLong(usize),
    /// The XML has too many attributes or namespaces to parse in reasonable time.
    #[error(
        "failed to parse the domain XML: more than {ATTRIBUTES_MAX} attributes in an element or \
         {NAMESPACES_MAX} namespaces"
    )]
    TooIntricate,
    /// The XML is malformed, has a DTD, or has too many nodes.
    #[error("failed to parse the domain XML")]
    Unreadable(#[source] roxmltree::Error),
    /// A mandatory element is missing, empty or too long.
    #[error("failed to parse the domain XML: <{0}> is missing or invalid")]
    Lacks(&'static str),
}

/// Parses the output of `virDomainGetXMLDesc`.
pub fn parse(xml: &str) -> Result<Domain, DomainError> {
    let document = parse_within_limits(xml)?;
    let root = document.root_element();
    if !root.has_tag_name("domain") {
        return Err(DomainError::Lacks("domain"));
    }
    let uuid = required_text(root, "uuid")?;
    let name = required_text(root, "name")?;

    let os_type = grandchild(root, ["os", "type"]);
    let architecture = os_type.and_then(|os_type| attribute(os_type, "arch"));
    let mut metadata = metadata_from([
        ("display_name", name.as_str().into()),
        ("name", name.as_str().into()),
        ("instance_id", uuid.as_str().into()),
        ("os_type", or_null(os_type.and_then(truncated_text))),
        ("architecture", or_null(architecture)),
    ]);
    let mut nova = None;
    if let Some((fields, nova_metadata)) = nova_element(root).and_then(parse_nova) {
        nova = Some(fields);
        // This replaces `display_name` by the name that the owner chose.
        metadata.extend(nova_metadata);
    }

    let (volumes, non_volumes): (Vec<_>, Vec<_>) =
        device_elements(root, "disk").partition(is_volume);
    let nova_disks = non_volumes
        .into_iter()
        .filter_map(writable_disk_source)
        .filter(|disk| !disk.is_swap())
        .collect();
    Ok(Domain {
        nova_disks,
        volumes: volumes.len(),
        has_encrypted_volume: volumes.iter().any(is_encrypted),
        has_tpm: device_elements(root, "tpm").next().is_some(),
        has_nvram: child(root, "os").is_some_and(has_nvram),
        has_share: device_elements(root, "filesystem").any(is_virtiofs),
        uuid,
        name,
        nova,
        disks: device_elements(root, "disk")
            .filter_map(disk_target_name)
            .collect(),
        disk_sources: device_elements(root, "disk")
            .filter_map(writable_disk_source)
            .collect(),
        interfaces: device_elements(root, "interface")
            .filter_map(parse_interface)
            .collect(),
        metadata,
    })
}

/// Parses XML, unless it exceeds a limit that bounds the parser's time and memory.
fn parse_within_limits(xml: &str) -> Result<Document<'_>, DomainError> {
    if xml.len() > XML_BYTES_MAX {
        return Err(DomainError::TooLong(xml.len()));
    }
    let has_too_many_attributes = xml
        .split('<')
        .any(|tag| tag.matches('=').count() > ATTRIBUTES_MAX);
    if has_too_many_attributes || xml.matches("xmlns").count() > NAMESPACES_MAX {
        return Err(DomainError::TooIntricate);
    }
    let options = ParsingOptions {
        allow_dtd: false,
        nodes_limit: NODES_MAX,
        ..ParsingOptions::default()
    };
    Document::parse_with_options(xml, options).map_err(DomainError::Unreadable)
}

impl Domain {
    /// Returns the instance metadata for Ceilometer's own meters (`instance`, `power.state` and the statistics), as
    /// current Ceilometer does with `instance_discovery_method = libvirt_metadata`. `host` is this node's name, and
    /// `state` a `virDomainState`.
    ///
    /// There are two differences from Ceilometer:
    /// - An unknown state from a newer libvirt gives null in `state` and `status`, where Ceilometer fails.
    /// - A non-Nova guest, which Ceilometer skips, gets `display_name` and `name` (both the domain name),
    ///   `instance_id`, `instance_host`, `status`, `state`, `os_type` and `architecture`. It has no `host`, which is a
    ///   hash of the project.
    pub fn instance_metadata(&self, host: &str, state: i64) -> Metadata {
        // The values of `virDomainState` are: 0 no state, 1 running, 2 blocked, 3 paused, 4 shutting down, 5 shut off,
        // 6 crashed, and 7 suspended by the guest's power management.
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
        metadata.extend(metadata_from([
            ("instance_host", host.into()),
            ("status", or_null(status)),
            ("state", or_null(power_state)),
        ]));
        if let Some(nova) = &self.nova {
            // Nova's `hostId`: equal for all of a project's instances on a host, without revealing the host name.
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

fn int_value(number: i64) -> Value {
    Value::Int(number.into())
}

fn map_value(entries: Metadata) -> Value {
    Value::Map(entries.into_iter().collect())
}

/// Finds Nova's metadata element by namespace only, as libvirt does.
fn nova_element<'a>(root: Node<'a, 'a>) -> Option<Node<'a, 'a>> {
    let metadata = child(root, "metadata")?;
    let within = |namespace: &str| {
        let mut elements = metadata.children().filter(Node::is_element);
        elements.find(|node| node.tag_name().namespace() == Some(namespace))
    };
    NOVA_NAMESPACES.into_iter().find_map(within)
}

/// Parses Nova's `<instance>` element into the typed fields and the sample metadata. Returns `None` if a mandatory
/// field is missing or invalid.
fn parse_nova(instance: Node<'_, '_>) -> Option<(Nova, Metadata)> {
    let flavor = Flavor::parse(child(instance, "flavor")?)?;
    let nova = Nova {
        display_name: truncated_text(child(instance, "name")?),
        user_id: uuid_attribute(grandchild(instance, ["owner", "user"])?)?,
        project_id: uuid_attribute(grandchild(instance, ["owner", "project"])?)?,
        root_disk: flavor.disk.saturating_sub(flavor.ephemeral),
        ephemeral: flavor.ephemeral,
    };
    // An instance that boots from a volume has no image.
    let image = children(instance, "root")
        .find(|root| root.attribute("type") == Some("image"))
        .and_then(uuid_attribute);
    let image_map = image
        .as_deref()
        .map(|id| map_value(metadata_from([("id", id.into())])));
    let mut metadata = metadata_from([
        ("display_name", or_null(nova.display_name.as_deref())),
        ("instance_type", flavor.name.as_str().into()),
        ("flavor", map_value(flavor.to_metadata())),
        ("task_state", "".into()),
        ("image", or_null(image_map)),
        ("image_ref", or_null(image)),
        ("image_ref_url", Value::Null),
        ("vcpus", int_value(flavor.vcpus)),
        ("memory_mb", int_value(flavor.ram)),
        ("disk_gb", int_value(flavor.disk)),
        ("ephemeral_gb", int_value(flavor.ephemeral)),
        ("root_gb", int_value(nova.root_disk)),
    ]);
    let image_meta = child(instance, "image")
        .map(parse_image_meta)
        .unwrap_or_default();
    if !image_meta.is_empty() {
        metadata.insert("image_meta".to_owned(), map_value(image_meta));
    }
    Some((nova, metadata))
}

/// Nova's `<flavor>` element. `ram` and `swap` are in MiB, and `disk` and `ephemeral` in GiB.
struct Flavor {
    id: String,
    name: String,
    vcpus: i64,
    ram: i64,
    swap: i64,
    disk: i64,
    ephemeral: i64,
    extra_specs: Option<Metadata>,
}

impl Flavor {
    /// Returns `None` if the name is missing or a number is invalid.
    fn parse(flavor: Node<'_, '_>) -> Option<Self> {
        let name = attribute(flavor, "name")?;
        // Nova writes the flavor ID only since 2025.2.
        let id = attribute(flavor, "id").filter(|id| !id.is_empty());
        let extra_specs = child(flavor, "extraSpecs")
            .map(|specs| collect_within_limits(name_text_pairs(children(specs, "extraSpec"))));
        Some(Flavor {
            id: id.unwrap_or_else(|| name.clone()),
            name,
            vcpus: number_or_zero(flavor, "vcpus")?,
            ram: number_or_zero(flavor, "memory")?,
            swap: number_or_zero(flavor, "swap")?,
            disk: number_or_zero(flavor, "disk")?,
            ephemeral: number_or_zero(flavor, "ephemeral")?,
            extra_specs,
        })
    }

    fn to_metadata(&self) -> Metadata {
        let mut metadata = metadata_from([
            ("id", self.id.as_str().into()),
            ("name", self.name.as_str().into()),
            ("vcpus", int_value(self.vcpus)),
            ("ram", int_value(self.ram)),
            ("disk", int_value(self.disk)),
            ("ephemeral", int_value(self.ephemeral)),
            ("swap", int_value(self.swap)),
        ]);
        if let Some(specs) = &self.extra_specs {
            metadata.insert("extra_specs".to_owned(), map_value(specs.clone()));
        }
        metadata
    }
}

/// Returns the number in a child element: 0 if the element is missing, and `None` if it does not hold a number.
fn number_or_zero(parent: Node<'_, '_>, name: &'static str) -> Option<i64> {
    match child(parent, name) {
        Some(element) => element.text()?.trim().parse().ok(),
        None => Some(0),
    }
}

/// Collects the attributes and properties of Nova's `<image>` element.
fn parse_image_meta(image: Node<'_, '_>) -> Metadata {
    let mut pairs = Vec::new();
    if let Some(uuid) = image.attribute("uuid") {
        pairs.push(("base_image_ref", Some(uuid)));
    }
    for (key, element) in [
        ("container_format", "containerFormat"),
        ("disk_format", "diskFormat"),
        ("min_disk", "minDisk"),
        ("min_ram", "minRam"),
    ] {
        if let Some(node) = child(image, element) {
            pairs.push((key, node.text()));
        }
    }
    if let Some(properties) = child(image, "properties") {
        pairs.extend(name_text_pairs(children(properties, "property")));
    }
    collect_within_limits(pairs.into_iter())
}

/// Pairs each element's `name` attribute with its text.
fn name_text_pairs<'a>(
    nodes: impl Iterator<Item = Node<'a, 'a>>,
) -> impl Iterator<Item = (&'a str, Option<&'a str>)> {
    nodes.filter_map(|node| Some((node.attribute("name")?, node.text())))
}

/// Collects name and value pairs into metadata. A pair is dropped if its name is too long, or if it would exceed
/// [`PROPERTIES_MAX`] or [`PROPERTIES_BYTES_MAX`]. An overlong value is truncated. For duplicate names, the last one
/// wins.
fn collect_within_limits<'a>(
    pairs: impl Iterator<Item = (impl Into<String>, Option<&'a str>)>,
) -> Metadata {
    let mut kept = Metadata::new();
    let mut bytes = 0;
    for (key, text) in pairs {
        let key: String = key.into();
        let text = text.map(truncate);
        let size = key.len() + text.as_ref().map_or(0, String::len);
        // A duplicate replaces an entry, so it does not raise the count.
        let fits_count_limit = kept.len() < PROPERTIES_MAX || kept.contains_key(&key);
        let fits_byte_limit = bytes + size <= PROPERTIES_BYTES_MAX;
        if fits_text_limit(&key) && fits_count_limit && fits_byte_limit {
            bytes += size;
            kept.insert(key, or_null(text));
        }
    }
    kept
}

/// Whether libvirt keeps UEFI variables for the guest in a file on this host. `os` is the domain's `<os>` element.
fn has_nvram(os: Node<'_, '_>) -> bool {
    let is_stateless =
        child(os, "loader").is_some_and(|loader| loader.attribute("stateless") == Some("yes"));
    // Until the guest first starts, libvirt may not have chosen a firmware, so `<nvram>` can still be missing. A guest
    // that asks for UEFI will get such a file, unless its loader is stateless.
    let will_have_nvram = os.attribute("firmware") == Some("efi") && !is_stateless;
    child(os, "nvram").is_some() || will_have_nvram
}

fn is_virtiofs(file_system: Node<'_, '_>) -> bool {
    child(file_system, "driver").is_some_and(|driver| driver.attribute("type") == Some("virtiofs"))
}

/// Returns the elements with this name below `<devices>`, at most [`DEVICES_MAX`].
fn device_elements<'a>(
    root: Node<'a, 'a>,
    name: &'static str,
) -> impl Iterator<Item = Node<'a, 'a>> {
    let devices = children(root, "devices");
    devices
        .flat_map(move |devices| children(devices, name))
        .take(DEVICES_MAX)
}

/// Returns a disk's target name, such as `vda`, or `None` for an empty drive.
fn disk_target_name(node: Node<'_, '_>) -> Option<String> {
    child(node, "source")?;
    attribute(child(node, "target")?, "dev").filter(|device| !device.is_empty())
}

/// Returns whether the disk is a Cinder volume. Nova sets a volume's serial number to the volume ID, and gives other
/// disks no serial number.
fn is_volume(disk: &Node<'_, '_>) -> bool {
    let serial = child(*disk, "serial").and_then(|serial| serial.text());
    serial.is_some_and(|serial| uuid::Uuid::try_parse(serial).is_ok())
}

/// Returns whether the disk is encrypted. QEMU decrypts LUKS version 1 itself, which shows as an `<encryption>`
/// element. For other formats, the disk's path is an os-brick symlink to a dm-crypt device.
fn is_encrypted(disk: &Node<'_, '_>) -> bool {
    let device = child(*disk, "source").and_then(|source| source.attribute("dev"));
    disk.descendants()
        .any(|node| node.has_tag_name("encryption"))
        || device.is_some_and(|path| path.contains("/os-brick+"))
}

/// Returns a disk's source, or `None` for a config drive, a CD-ROM, a floppy or a read-only disk.
fn writable_disk_source(disk: Node<'_, '_>) -> Option<DiskSource> {
    let source = child(disk, "source");
    let location = source.and_then(source_location);
    if location.as_deref().is_some_and(is_config_drive)
        || matches!(disk.attribute("device"), Some("cdrom" | "floppy"))
        || child(disk, "readonly").is_some()
    {
        return None;
    }
    let kind = attribute(disk, "type").unwrap_or_else(|| "file".to_owned());
    Some(match (kind.as_str(), source, location) {
        ("file", _, Some(path)) => DiskSource::File(path),
        ("block", _, Some(path)) => DiskSource::Block(path),
        ("network", Some(source), Some(name)) => DiskSource::Network {
            protocol: attribute(source, "protocol").unwrap_or(kind),
            host: child(source, "host").and_then(|host| attribute(host, "name")),
            servers: children(source, "host").filter_map(format_server).collect(),
            name,
        },
        _ => DiskSource::Other(kind),
    })
}

/// Returns the file path, device path or network name in a disk's `<source>` element.
fn source_location(source: Node<'_, '_>) -> Option<String> {
    ["file", "dev", "name"]
        .into_iter()
        .find_map(|key| attribute(source, key))
}

/// Whether this is the location of a config drive, the small disk from which a guest reads its metadata. In the vfat
/// format, Nova attaches it as an ordinary writable disk, so it can be recognised only by its name.
fn is_config_drive(location: &str) -> bool {
    location
        .trim_end_matches(".rescue")
        .ends_with("disk.config")
}

/// Formats a `<host>` element as `HOST` or `HOST:PORT`.
fn format_server(host: Node<'_, '_>) -> Option<String> {
    let name = attribute(host, "name")?;
    let is_bare_ipv6 = name.contains(':') && !name.starts_with('[');
    Some(match attribute(host, "port") {
        Some(port) if is_bare_ipv6 => format!("[{name}]:{port}"),
        Some(port) => format!("{name}:{port}"),
        None => name,
    })
}

/// Parses an `<interface>` element. Returns `None` if it has no device name or MAC address.
fn parse_interface(node: Node<'_, '_>) -> Option<Interface> {
    let name = attribute(child(node, "target")?, "dev")?;
    let mac = attribute(child(node, "mac")?, "address")?;
    let fref = child(node, "filterref").and_then(|filter| attribute(filter, "filter"));
    let filters = children(node, "filterref").flat_map(|filter| children(filter, "parameter"));
    let mut parameters = collect_within_limits(filters.filter_map(|parameter| {
        let name = parameter.attribute("name")?.to_lowercase();
        Some((name, parameter.attribute("value")))
    }));
    let port = grandchild(node, ["virtualport", "parameters"]);
    let port_id = port.and_then(|port| attribute(port, "interfaceid"));
    let bridge = child(node, "source").and_then(|source| attribute(source, "bridge"));
    parameters.extend(metadata_from([
        ("interfaceid", or_null(port_id)),
        ("bridge", or_null(bridge)),
    ]));
    let metadata = metadata_from([
        ("name", name.as_str().into()),
        ("mac", mac.into()),
        ("fref", or_null(fref.as_deref())),
        ("parameters", map_value(parameters)),
    ]);
    Some(Interface {
        name,
        fref,
        metadata,
    })
}

/// Returns the child elements with this name that are in their parent's XML namespace or in no namespace. Both forms
/// are accepted because Ceilometer ignores Nova's namespace too: libvirt strips it before Ceilometer parses the
/// metadata.
fn children<'a>(node: Node<'a, 'a>, name: &'static str) -> impl Iterator<Item = Node<'a, 'a>> {
    let namespace = node.tag_name().namespace();
    node.children().filter(move |child| {
        let tag = child.tag_name();
        let is_same_namespace = tag.namespace().is_none() || tag.namespace() == namespace;
        child.is_element() && tag.name() == name && is_same_namespace
    })
}

fn child<'a>(node: Node<'a, 'a>, name: &'static str) -> Option<Node<'a, 'a>> {
    children(node, name).next()
}

/// Returns the first `inner` element within any `outer` child.
fn grandchild<'a>(node: Node<'a, 'a>, [outer, inner]: [&'static str; 2]) -> Option<Node<'a, 'a>> {
    children(node, outer).find_map(|outer| child(outer, inner))
}

fn truncated_text(node: Node<'_, '_>) -> Option<String> {
    node.text().map(truncate)
}

fn attribute(node: Node<'_, '_>, name: &str) -> Option<String> {
    node.attribute(name).map(truncate)
}

/// Returns the `uuid` attribute. An overlong ID gives `None`, because truncating it would yield a different ID.
fn uuid_attribute(node: Node<'_, '_>) -> Option<String> {
    let id = node.attribute("uuid").filter(|id| fits_text_limit(id));
    id.map(str::to_owned)
}

/// Returns the trimmed text of a child element. Fails if it is missing, empty or too long.
fn required_text(root: Node<'_, '_>, name: &'static str) -> Result<String, DomainError> {
    let text = child(root, name).and_then(|node| node.text());
    text.map(str::trim)
        .filter(|text| !text.is_empty() && fits_text_limit(text))
        .map(str::to_owned)
        .ok_or(DomainError::Lacks(name))
}

fn fits_text_limit(text: &str) -> bool {
    text.chars().nth(TEXT_CHARS_MAX).is_none()
}

fn truncate(text: &str) -> String {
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

    /// Builds a domain with Nova's mandatory metadata, plus extra XML inside the flavor and after the owner.
    fn complete(in_flavor: &str, trailing: &str) -> String {
        of_nova(&format!(
            "<nova:name>n</nova:name><nova:flavor name='f'>{in_flavor}</nova:flavor><nova:owner>\
             <nova:user uuid='u'/><nova:project uuid='p'/></nova:owner>{trailing}"
        ))
    }

    fn nova_of(xml: &str) -> Option<Nova> {
        parse(xml).unwrap().nova
    }

    #[test]
    fn non_nova_guest_has_basic_metadata() {
        let xml = document("<os><type arch='x86_64'>hvm</type></os>");
        let domain = parse(&xml).unwrap();
        assert_eq!(domain.nova, None);
        let metadata = domain.instance_metadata("n", 3);
        let expected = metadata_from([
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
    fn unknown_domain_state_is_null() {
        let domain = parse(&document("")).unwrap();
        for state in [-1, 8, i64::MAX] {
            let metadata = domain.instance_metadata("n", state);
            assert_eq!(metadata["state"], Value::Null);
            assert_eq!(metadata["status"], Value::Null);
        }
    }

    #[test]
    fn invalid_domain_xml_is_rejected() {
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
    fn incomplete_nova_metadata_is_ignored() {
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
    fn xml_size_and_node_count_are_bounded() {
        let with = |count: usize| document(&" ".repeat(count));
        let empty = with(0).len();
        assert!(parse(&with(XML_BYTES_MAX - empty)).is_ok());
        let too_long = parse(&with(XML_BYTES_MAX - empty + 1)).unwrap_err();
        assert_eq!(
            too_long.to_string(),
            "failed to parse the domain XML: 1048577 bytes exceed the limit of 1048576"
        );
        // Every document already has six nodes: the root, `domain`, `name`, `uuid`, and the text nodes of `name` and
        // `uuid`.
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
    fn deeply_nested_xml_does_not_overflow_the_stack() {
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
    fn quoting_and_comments_cannot_bypass_the_namespace_limit() {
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
    fn long_texts_are_truncated_and_long_ids_rejected() {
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

    /// Returns the names of the extra specs that survive parsing.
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
    fn maximum_size_metadata_fits_into_a_datagram() {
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

    /// An upper bound of the value's MessagePack size.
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
            let whole = include_str!("../../../../tests/fixtures/domains/image.xml");
            let characters: Vec<char> = whole.chars().collect();
            let head: String = characters.iter().take(at).collect();
            let tail: String = characters.iter().skip(at + cut).collect();
            if let Ok(domain) = parse(&(head + &junk + &tail)) {
                domain.instance_metadata("n", 1);
            }
        }
    }
}
