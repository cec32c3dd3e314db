//! Reads the STONITH resources of a Pacemaker CIB.
//!
//! Pure: no I/O and no clock.

use roxmltree::{Document, Node};

use super::entry::Entry;
use crate::failover::fence::problem::Problem;

/// Maximum number of attributes in a tag, and of namespaces. The parser's time grows with their square, so a document
/// with more is refused.
const ATTRIBUTES_MAX: usize = 512;

pub(super) fn read(text: &str) -> Result<Vec<Entry>, Problem> {
    let attributes = text.split('<').map(|tag| tag.matches('=').count());
    if attributes
        .chain([text.matches("xmlns").count()])
        .any(|count| count > ATTRIBUTES_MAX)
    {
        return Err(Problem::of_file(
            "the XML has too many attributes or namespaces",
        ));
    }
    // The parser's message is left out, because it can quote a character of a password.
    let document = Document::parse(text)
        .map_err(|error| Problem::at(error.pos().row as usize, "invalid XML"))?;
    let is_stonith =
        |node: &Node| node.has_tag_name("primitive") && node.attribute("class") == Some("stonith");
    let (mut entries, mut line, mut counted) = (Vec::new(), 1, 0);
    for resource in document.descendants().filter(is_stonith) {
        let start = resource.range().start;
        line += text
            .get(counted..start)
            .unwrap_or_default()
            .matches('\n')
            .count();
        counted = start;
        entries.push(entry(resource, line));
    }
    Ok(entries)
}

fn entry(resource: Node<'_, '_>, line: usize) -> Entry {
    let sets = resource
        .children()
        .filter(|it| it.has_tag_name("instance_attributes"));
    let pairs = sets.flat_map(|set| set.children());
    let pairs = pairs.filter_map(|it| Some((it.attribute("name")?, it.attribute("value")?)));
    let mut pairs = Vec::from_iter(pairs);
    let value = |name: &str| pairs.iter().find(|it| it.0 == name).map(|it| it.1);
    let mapped = value("pcmk_host_map").and_then(|map| map.split([':', '=']).next());
    let host = value("pcmk_host_list").or(mapped).or(value("hostname"));
    let mut agent = resource.attribute("type").unwrap_or("unknown");
    // This plug-in of Linux-HA has its own option names. With `passwd_method=file`, `passwd` is a path.
    if agent == "external/ipmi" {
        let has_password = value("passwd_method") != Some("file");
        let translated = [
            ("ip", value("ipaddr")),
            ("username", value("userid")),
            ("password", value("passwd").filter(|_| has_password)),
            ("privlvl", value("priv")),
            (
                "lanplus",
                (value("interface") == Some("lanplus")).then_some("true"),
            ),
        ];
        pairs = Vec::from_iter(
            translated
                .into_iter()
                .filter_map(|(name, value)| Some((name, value?))),
        );
        agent = "ipmi";
    }
    let options = pairs.into_iter().chain([("agent", agent)]);
    Entry {
        line,
        host: host.map(|name| name.trim().to_owned()),
        options: options
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect(),
        is_lanplus: false,
    }
}
