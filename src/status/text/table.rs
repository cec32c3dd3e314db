//! Renders `compute-ha status`: the problems, then a table of hosts.
//!
//! A host's line may be followed by its gateways, pollster failures, instances, external probes and publishers. Nodes
//! that run external probes are listed last.
//!
//! In the views, a field named `words` holds text for the operator, `outside` the results of external probes (pings
//! from other nodes), and `paths` the publishers by which a host's readings arrive.
//!
//! Pure: no I/O and no clock.

use ha_model::Name;
use ha_model::UnknownReason;
use ha_support::printer::{Printer, TableOptions, Tone, unbreakable};
use ha_support::text::{age, columns, counted, pad_right, wrap};

use super::i18n::Language::English;
use crate::fleet::affected::{DependentInstance, Impact};
use crate::fleet::details::Details;
use crate::fleet::identity::{clock_words, conflict_words};
use crate::fleet::snapshot::FleetView;
use crate::fleet::view::{
    FailureView, GatewayView, HostView, InstanceView, InstancesView, ObserverView,
    OutsideNetworkView, OutsideView, PathView, StorageState, Trouble,
};
use crate::problems::groups::problem_groups;
use crate::problems::open_incidents::{OpenIncident, unexplained};

/// Width of the columns from STORAGE up to CLUSTER, including the two-space gaps. Their widest values are `reachable`,
/// `119 min` and `119 min ago`.
const FIXED_COLUMNS: usize = "  STORAGE    FOR      LAST SEEN    ".len();

/// Minimum width of the CLUSTER column. A longer cluster name is truncated if necessary. Host names are never
/// truncated, because an operator may use the displayed name to power off a machine.
const CLUSTER_COLUMNS: usize = 10;

/// The width that a gateway's line needs for its packet loss and round-trip time, including the indent and the gaps.
/// The string shows the widest values.
const FIGURE_COLUMNS: usize = "    >99 %  99000 ms  ".len();

/// Minimum width of a gateway's status, chosen so that the longest IPv6 address (39 characters) fits on an 80-column
/// line.
const STATUS_COLUMNS_MIN: usize = 20;

/// Maximum displayed round-trip time, in microseconds. The value is 99 s, which is longer than any probe timeout.
const RTT_US_MAX: f64 = 99e6;

/// Maximum number of faulty instances listed per host. A storage outage pauses all of a host's instances at once, and
/// listing them all would crowd out other hosts. The JSON output lists every instance.
const INSTANCES_LISTED_MAX: usize = 10;

/// Maximum number of the decider's open incidents that get a description. The hosts of any further incidents still
/// appear, in the ordinary list of problems below.
const OPEN_INCIDENTS_MAX: usize = 5;

/// Renders the open incidents and the problems, followed by the host table with every host's details. Every line ends in
/// a newline and is at most `options.width` columns wide.
pub fn render_status(view: &FleetView, open: &[OpenIncident], options: &TableOptions) -> String {
    render_with_table(view, open, options, |_| true)
}

/// Like [`render_status`], with details only for the hosts that have a problem, an incident or a notice.
pub fn render_overview(view: &FleetView, open: &[OpenIncident], options: &TableOptions) -> String {
    let mut notable = view.notable_hosts();
    notable.extend(open.iter().map(|incident| incident.host.as_str()));
    render_with_table(view, open, options, |host| notable.contains(host))
}

fn render_with_table(
    view: &FleetView,
    open: &[OpenIncident],
    options: &TableOptions,
    has_details: impl Fn(&str) -> bool,
) -> String {
    let mut printer = Printer::new(options);
    print_problems(&mut printer, view, open);
    if !is_empty(view) {
        printer.line("");
        Table::new(&mut printer, view).print(view, has_details);
    }
    printer.text
}

/// Renders only the open incidents and the problems, without the host table.
pub fn render_problems(view: &FleetView, open: &[OpenIncident], options: &TableOptions) -> String {
    let mut printer = Printer::new(options);
    print_problems(&mut printer, view, open);
    printer.text
}

fn is_empty(view: &FleetView) -> bool {
    view.hosts.is_empty() && view.observers.is_empty()
}

/// Prints one sentence per open incident and per problem group, followed by the fleet's caption.
fn print_problems(printer: &mut Printer, view: &FleetView, open: &[OpenIncident]) {
    for warning in &view.warnings {
        printer.paragraph("", warning, Some(Tone::Doubtful));
        printer.line("");
    }
    let shown = open.get(..OPEN_INCIDENTS_MAX).unwrap_or(open);
    for incident in shown {
        print_incident(printer, incident);
    }
    if open.len() > shown.len() {
        let more = format!(
            "and {} more; see `compute-ha incidents`",
            open.len() - shown.len()
        );
        printer.line(&more);
    }
    // Leave out the problems that the incidents above already explain.
    let problems = unexplained(
        &view.problems,
        shown.iter().map(|incident| incident.host.as_str()),
    );
    let groups = problem_groups(English, view, &problems);
    for group in &groups {
        print_headline(printer, &group.words, group.is_urgent);
    }
    if !groups.is_empty() || !open.is_empty() {
        printer.line("");
    }
    if view.hosts.is_empty() {
        let sentences = ["fleet-empty", "fleet-empty-advice"].map(|key| English.text(key));
        printer.paragraph("", &sentences.join(". "), None);
    } else {
        printer.line(&format_caption(view, open));
    }
}

fn print_incident(printer: &mut Printer, incident: &OpenIncident) {
    print_headline(printer, &incident.words, incident.urgent);
    // Once a host has been powered off, its symptoms only result from the power-off, so they are not listed.
    if !incident.powered_off {
        for symptom in &incident.symptoms {
            printer.paragraph("  - ", &symptom.words, None);
        }
    }
}

/// Prints a sentence at the left margin, in the colour of its urgency. Its further lines are indented.
fn print_headline(printer: &mut Printer, words: &str, is_urgent: bool) {
    let indent = 2;
    printer.hanging("", indent, words, Some(urgency_tone(is_urgent)));
}

fn urgency_tone(is_urgent: bool) -> Tone {
    if is_urgent { Tone::Bad } else { Tone::Doubtful }
}

/// The host table, with the column widths that all its lines share.
struct Table<'p> {
    printer: &'p mut Printer,
    details: &'p Details,
    /// The width of the column of host names.
    host_width: usize,
    /// The width of the column of gateway addresses.
    address_width: usize,
}

impl<'p> Table<'p> {
    /// Sizes each name column to its longest entry, limited by the space that the other columns need.
    fn new(printer: &'p mut Printer, view: &'p FleetView) -> Self {
        let hosts = view.hosts.iter().map(|host| columns(&host.host));
        let gateways = view.hosts.iter().flat_map(|host| &host.gateways);
        let addresses = gateways.map(|gateway| columns(&gateway.address));
        let host_room = printer.width - FIXED_COLUMNS - CLUSTER_COLUMNS;
        let address_room = printer.width - FIGURE_COLUMNS - STATUS_COLUMNS_MIN;
        Table {
            host_width: hosts.max().unwrap_or(0).clamp("HOST".len(), host_room),
            address_width: addresses.max().unwrap_or(0).min(address_room),
            printer,
            details: &view.host_details,
        }
    }

    fn print(&mut self, view: &FleetView, has_details: impl Fn(&str) -> bool) {
        let host = pad_right("HOST", self.host_width);
        let heading = format!("{host}  STORAGE    FOR      LAST SEEN    CLUSTER");
        self.printer.line(&heading);
        for host in &view.hosts {
            self.print_host(host);
            if has_details(&host.host) {
                self.print_details(host);
            }
        }
        if !view.observers.is_empty() {
            self.printer.line("");
        }
        for observer in &view.observers {
            self.print_observer(observer);
            if has_details(&observer.observer) {
                self.print_observer_details(observer);
            }
        }
    }

    fn print_host(&mut self, host: &HostView) {
        self.print_name_if_too_long("", &host.host, self.host_width);
        let name = name_cell(&host.host, self.host_width);
        let cells = self.format_host_cells(host);
        self.printer.line(&format!("{name}{cells}"));
    }

    /// Prints the indented lines below a host's line.
    fn print_details(&mut self, host: &HostView) {
        self.print_notices(&host.host);
        // Explain why the storage state is unknown, unless its pollster has failed: that is listed further down.
        if let Some(words) = &host.storage.words
            && host.storage.reason != Some(UnknownReason::ProbeFailed)
        {
            self.print_warning("  ? ", words);
        }
        self.print_clock_skew(host.clock_behind_seconds);
        self.print_failed_external_probes(&host.outside);
        for gateway in &host.gateways {
            self.print_gateway(gateway);
        }
        if host.unresponsive_hypervisor().is_some() {
            let words = "libvirt is not responding: instances cannot be polled";
            self.printer.paragraph("  ! ", words, Some(Tone::Bad));
        }
        self.print_failures(host.reportable_failures());
        let no_impact = Impact::default();
        let impact = self
            .details
            .get(&host.host)
            .map_or(&no_impact, |details| &*details.impact);
        self.print_affected_instances(impact);
        if let Some(instances) = &host.instances {
            self.print_instances(instances, impact);
        }
        self.print_successful_external_probes(&host.outside);
        self.print_publishers(&host.paths);
        self.print_authentication(host.quality.as_deref());
    }

    /// Prints how the host's readings are authenticated, unless that is by the shared secret, which is the default.
    fn print_authentication(&mut self, method: Option<&str>) {
        if method == Some("host_key") {
            self.printer.line("  authenticated with a per-host key");
        }
    }

    fn print_observer(&mut self, observer: &ObserverView) {
        let tone = observer.stale.then_some(Tone::Doubtful);
        let words = format!("{} {}", observer.observer, summarize_observer(observer));
        self.printer.paragraph("observer ", &words, tone);
    }

    fn print_observer_details(&mut self, observer: &ObserverView) {
        // For an observer that is also a host, the host's entry already shows these lines.
        if !observer.is_host {
            self.print_notices(&observer.observer);
            if let Some(conflict) = &observer.conflict {
                let words = conflict_words(English, conflict);
                self.printer.paragraph("  ! ", &words, Some(Tone::Bad));
            }
            self.print_clock_skew(observer.clock_behind_seconds);
        }
        self.print_failed_external_probes(&observer.outside);
        self.print_failures(observer.failures.iter());
        self.print_successful_external_probes(&observer.outside);
        if !observer.is_host {
            self.print_publishers(&observer.paths);
        }
    }

    /// Adds a host's maintenance, announced shutdown, refused messages and aliases.
    fn print_notices(&mut self, host: &str) {
        let Some(details) = self.details.get(host) else {
            return;
        };
        for words in details.notices(English) {
            self.print_warning("  * ", &words);
        }
    }

    /// Formats the columns of a host's line that follow its name: STORAGE, FOR, LAST SEEN and CLUSTER.
    fn format_host_cells(&self, host: &HostView) -> String {
        let (word, tone) = match host.storage.verdict {
            StorageState::Lost => ("LOST", Tone::Bad),
            StorageState::Unknown => ("unknown", Tone::Doubtful),
            StorageState::Reachable => ("reachable", Tone::Good),
        };
        let storage = self.printer.paint(&format!("{word:<9}"), Some(tone));
        // Negative ages occur only if the database's clock went backwards; show them as zero.
        let format_age = |seconds: Option<f64>| seconds.map(|seconds| age(seconds.max(0.0)));
        let duration = format_age(host.storage.verdict_seconds).unwrap_or_else(|| "-".to_owned());
        let last_seen = format_age(host.heard_seconds)
            .map_or_else(|| "-".to_owned(), |age| format!("{age} ago"));
        let tone = host.is_silent().then_some(Tone::Doubtful);
        let last_seen = self.printer.paint(&format!("{last_seen:<11}"), tone);
        let cluster = self.truncate_cluster(host.cluster.as_deref().unwrap_or("-"));
        format!("  {storage}  {duration:<7}  {last_seen}  {cluster}")
    }

    /// Adds a paragraph in the warning colour.
    fn print_warning(&mut self, prefix: &str, words: &str) {
        self.printer.paragraph(prefix, words, Some(Tone::Doubtful));
    }

    fn print_clock_skew(&mut self, behind_seconds: Option<f64>) {
        if let Some(words) = behind_seconds.and_then(clock_words) {
            self.print_warning("  ! ", &words);
        }
    }

    /// Prints a gateway's line: its address, packet loss, round-trip time and status.
    fn print_gateway(&mut self, gateway: &GatewayView) {
        self.print_name_if_too_long("  ", &gateway.address, self.address_width);
        let address = name_cell(&gateway.address, self.address_width);
        // The figures of a stale poll are hidden, so that they are not taken for current ones.
        let figure = |value: Option<f64>, format: fn(f64) -> String| match value {
            Some(value) if !gateway.stale => format(value),
            _ => "-".to_owned(),
        };
        let loss = figure(gateway.loss_ratio, format_loss);
        let rtt = figure(gateway.rtt_us, format_rtt);
        let tone = if gateway.answers {
            None
        } else if gateway.is_lost() {
            Some(Tone::Bad)
        } else {
            Some(Tone::Doubtful)
        };
        let mut words = gateway.status_words(English);
        if gateway.stale {
            words = format!("{}: {words}", format_stale_age(gateway.age_seconds));
        }
        if let Some(address) = &gateway.probed {
            words += &format!(", at {address}");
        }
        let prefix = format!("  {address}  {loss:>5}  {rtt:>8}  ");
        self.printer.paragraph(&prefix, &words, tone);
    }

    fn print_failures<'a>(&mut self, failures: impl Iterator<Item = &'a FailureView>) {
        for failure in failures {
            let words = format!("{}: {}", failure.pollster, failure.words(English));
            self.print_warning("  ! ", &words);
        }
    }

    fn print_affected_instances(&mut self, impact: &Impact) {
        let affected = &impact.affected_instances;
        for instance in affected.iter().take(INSTANCES_LISTED_MAX) {
            self.printer.paragraph(
                "  ! affected ",
                &describe_affected_instance(instance),
                Some(Tone::Bad),
            );
        }
        if affected.len() > INSTANCES_LISTED_MAX {
            let more = affected.len() - INSTANCES_LISTED_MAX;
            let words = format!("and {more} more affected, see --format json");
            self.printer.paragraph("  ! ", &words, Some(Tone::Bad));
        }
        if !impact.possibly_affected.is_empty() {
            let instances = counted(impact.possibly_affected.len(), "instance");
            self.print_warning(
                "  ? ",
                &format!("{instances} with unknown disks may be affected"),
            );
        }
    }

    /// Prints the host's faulty instances, followed by a summary of all its instances.
    fn print_instances(&mut self, instances: &InstancesView, impact: &Impact) {
        let tone = if instances.stale {
            Tone::Doubtful
        } else {
            Tone::Bad
        };
        // While storage is lost, instances with I/O errors are already listed as affected.
        let is_listed_as_affected = |instance: &InstanceView| {
            instance.trouble == Some(Trouble::IoError) && !impact.lost_storage.is_empty()
        };
        let troubled: Vec<&InstanceView> = instances
            .troubled
            .iter()
            .filter(|instance| !is_listed_as_affected(instance))
            .collect();
        for instance in troubled.iter().take(INSTANCES_LISTED_MAX) {
            let words = describe_faulty_instance(instance, instances.stale);
            self.printer.paragraph("  ! instance ", &words, Some(tone));
        }
        if troubled.len() > INSTANCES_LISTED_MAX {
            let more = troubled.len() - INSTANCES_LISTED_MAX;
            let words = format!("and {more} more instances, see --format json");
            self.printer.paragraph("  ! ", &words, Some(tone));
        }
        self.print_instance_summary(instances);
    }

    /// Prints a line such as `instances 12: 11 running, 1 shutoff`. It is a warning if the data is stale or incomplete.
    fn print_instance_summary(&mut self, instances: &InstancesView) {
        let caveat = describe_incomplete_poll(instances);
        let is_doubtful = instances.stale || caveat.is_some();
        let stale = stale_suffix(instances.stale, instances.age_seconds);
        let states = format_states(instances);
        let words = format!(
            "{}{stale}{states}{}",
            instances.there,
            caveat.unwrap_or_default()
        );
        let tone = is_doubtful.then_some(Tone::Doubtful);
        self.printer.paragraph("  instances ", &words, tone);
    }

    /// Adds one line per observer whose probes did not all succeed.
    fn print_failed_external_probes(&mut self, outside: &[OutsideView]) {
        for view in outside.iter().filter(|view| !is_fully_reachable(view)) {
            let tone = if view.has_problem() {
                Tone::Bad
            } else {
                Tone::Doubtful
            };
            self.printer
                .paragraph("  probe from ", &describe_external_probe(view), Some(tone));
        }
    }

    /// Lists the observers whose probes all succeeded in one paragraph.
    fn print_successful_external_probes(&mut self, outside: &[OutsideView]) {
        let reachable = outside
            .iter()
            .filter(|view| is_fully_reachable(view))
            .map(|view| format!("{} {}", view.observer, age(view.age_seconds)));
        self.print_list("  reachable from ", reachable, None);
    }

    fn print_publishers(&mut self, paths: &[PathView]) {
        let words = paths.iter().map(|path| {
            let stale = if path.fresh { "" } else { "stale " };
            format!("{} {stale}{}", path.path, age(path.age_seconds))
        });
        let is_doubtful = paths.iter().any(|path| !path.fresh);
        self.print_list("  via ", words, is_doubtful.then_some(Tone::Doubtful));
    }

    /// Adds the items, if any, as one paragraph. An item is split across lines only if it is longer than a whole line.
    fn print_list(
        &mut self,
        prefix: &str,
        items: impl Iterator<Item = String>,
        tone: Option<Tone>,
    ) {
        let items: Vec<String> = items.map(|item| unbreakable(&item)).collect();
        let words = items.join(", ");
        if !words.is_empty() {
            self.printer.paragraph(prefix, &words, tone);
        }
    }

    /// Prints a name on lines of its own if it does not fit into its column. A name is never truncated, because an
    /// operator may act on it.
    fn print_name_if_too_long(&mut self, indent: &str, name: &str, width: usize) {
        if columns(name) > width {
            self.printer.paragraph(indent, name, None);
        }
    }

    /// Shortens a cluster name to the rest of the line, with an ellipsis if anything was cut.
    fn truncate_cluster(&self, cluster: &str) -> String {
        // Reserve one column for the ellipsis.
        let room = self.printer.width - self.host_width - FIXED_COLUMNS - 1;
        let mut lines = wrap(cluster, room).into_iter();
        let first_line = lines.next().unwrap_or_default();
        if lines.next().is_some() {
            format!("{first_line}…")
        } else {
            first_line
        }
    }
}

/// Pads a name to the width of its column. The cell is blank if the name does not fit, and was printed above it.
fn name_cell(name: &str, width: usize) -> String {
    if columns(name) <= width {
        pad_right(name, width)
    } else {
        " ".repeat(width)
    }
}

/// Returns the caption, such as `5 hosts at 2026-03-01 03:00:00 UTC`.
fn format_caption(view: &FleetView, open: &[OpenIncident]) -> String {
    let hosts = counted(view.hosts.len(), "host");
    let now = view.now.to_second_text();
    let is_any_urgent = open.iter().any(|incident| incident.urgent);
    let suffix = if view.problems.is_empty() && view.warnings.is_empty() && !is_any_urgent {
        ": no problems"
    } else {
        ""
    };
    format!("{hosts} at {now} UTC{suffix}")
}

/// Describes a faulty instance: its name if it has one, its UUID and the fault.
fn describe_faulty_instance(instance: &InstanceView, is_stale: bool) -> String {
    let named = format_name_and_uuid(instance.name.as_deref(), &instance.uuid);
    let stale = stale_suffix(is_stale, instance.age_seconds);
    let words = instance.trouble.map_or("", Trouble::words);
    format!("{named}{stale}: {words}")
}

/// Describes an affected instance, such as `web (UUID): rbd:vms, I/O errors`.
fn describe_affected_instance(instance: &DependentInstance) -> String {
    let mut causes: Vec<&str> = instance.disks.iter().map(String::as_str).collect();
    if instance.io_error {
        causes.push(Trouble::IoError.words());
    }
    format!(
        "{}: {}",
        format_name_and_uuid(instance.name.as_deref(), &instance.uuid),
        causes.join(", ")
    )
}

fn format_name_and_uuid(name: Option<&str>, uuid: &str) -> String {
    name.map_or_else(
        || uuid.to_owned(),
        |name| format!("{} ({uuid})", Name(name)),
    )
}

/// Counts a host's instances by state, the most common first, such as `: 11 running, 1 shutoff`.
fn format_states(instances: &InstancesView) -> String {
    let mut states: Vec<(usize, &str)> = instances
        .by_state
        .iter()
        .map(|(name, count)| (*count, name.as_str()))
        .collect();
    states.sort_by_key(|&(count, name)| (std::cmp::Reverse(count), name));
    format_counts(states)
}

/// Returns a clause to append if the readings of the latest instance poll have not all arrived.
fn describe_incomplete_poll(instances: &InstancesView) -> Option<String> {
    let Some(poll) = &instances.round else {
        return Some("; no complete poll received".to_owned());
    };
    if poll.missing_readings == 0 {
        return None;
    }
    let mut clause = format!(
        "; {} of the last poll's {} readings missing, {} not confirmed",
        poll.missing_readings,
        poll.instances,
        instances.unconfirmed.len(),
    );
    if let Some(complete) = &instances.complete_round {
        clause += &format!("; last complete poll {} ago", age(complete.age_seconds));
    }
    Some(clause)
}

/// Whether the host currently answers the observer's probes on every network.
fn is_fully_reachable(view: &OutsideView) -> bool {
    view.answers == Some(true) && view.networks.iter().all(|network| network.answers)
}

/// Describes an external probe, such as `controller-1 0.6 s: unreachable: management silent, storage silent`.
fn describe_external_probe(view: &OutsideView) -> String {
    let when = if view.stale {
        format!(", {}", format_stale_age(view.age_seconds))
    } else {
        format!(" {}", age(view.age_seconds))
    };
    let answers = match view.answers {
        Some(false) => ": unreachable",
        Some(true) if view.networks.is_empty() => ": reachable",
        _ => "",
    };
    // If the whole result is marked as stale, the mark is not repeated for each network.
    let networks: Vec<String> = view
        .networks
        .iter()
        .map(|network| describe_network(network, !view.stale))
        .collect();
    let networks = networks.join(", ");
    let colon = if networks.is_empty() { "" } else { ": " };
    format!("{}{when}{answers}{colon}{networks}", view.observer)
}

/// Describes the probe result on one network. If `show_stale` is set, a stale result is marked with its age.
fn describe_network(view: &OutsideNetworkView, show_stale: bool) -> String {
    let words = match &view.status {
        Some(status) => status.words.as_str(),
        None if view.answers => "reachable",
        None if view.stale => "no status received",
        None => "unreachable",
    };
    let stale = if show_stale && view.stale {
        format!(" ({})", format_stale_age(view.age_seconds))
    } else {
        String::new()
    };
    format!("{}{stale} {words}", view.network)
}

/// Summarizes an observer, such as `0.6 s, 300 hosts: 299 reachable, 1 unreachable`.
fn summarize_observer(observer: &ObserverView) -> String {
    let counts = [
        (observer.hosts_answering, "reachable"),
        (observer.hosts_silent, "unreachable"),
        (observer.hosts_unknown, "unknown"),
    ];
    let total: usize = counts.iter().map(|(count, _)| count).sum();
    let hosts = counted(total, "host");
    let when = if observer.stale {
        format_stale_age(observer.age_seconds)
    } else if let Some(heartbeat) = &observer.heartbeat
        && heartbeat.silent
        && !observer.is_host
    {
        format!("no heartbeat for {}", age(heartbeat.age_seconds))
    } else {
        age(observer.age_seconds)
    };
    format!("{when}, {hosts}{}", format_counts(counts))
}

/// Formats the non-zero counts, such as `: 11 running, 1 shutoff`.
fn format_counts<'a>(counts: impl IntoIterator<Item = (usize, &'a str)>) -> String {
    let parts: Vec<String> = counts
        .into_iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, word)| format!("{count} {word}"))
        .collect();
    if parts.is_empty() {
        String::new()
    } else {
        format!(": {}", parts.join(", "))
    }
}

/// Returns a suffix such as `, stale, 4 min ago` for stale data, or an empty string.
fn stale_suffix(stale: bool, age_seconds: f64) -> String {
    if stale {
        format!(", {}", format_stale_age(age_seconds))
    } else {
        String::new()
    }
}

/// Formats the age of stale data, such as `stale, 4 min ago`.
fn format_stale_age(age_seconds: f64) -> String {
    let direction = if age_seconds < 0.0 { "ahead" } else { "ago" };
    format!("stale, {} {direction}", age(age_seconds.abs()))
}

/// Formats a loss ratio without rounding a partial loss to `0 %` or `100 %`.
fn format_loss(ratio: f64) -> String {
    if !(0.0..=1.0).contains(&ratio) {
        "?".to_owned()
    } else if ratio > 0.0 && ratio < 0.01 {
        "<1 %".to_owned()
    } else if ratio > 0.99 && ratio < 1.0 {
        ">99 %".to_owned()
    } else {
        format!("{:.0} %", ratio * 100.0)
    }
}

/// Formats a round-trip time in milliseconds, with two decimals for times below about 10 ms.
fn format_rtt(microseconds: f64) -> String {
    let milliseconds = microseconds / 1000.0;
    match microseconds {
        0.0..9_950.0 => format!("{milliseconds:.2} ms"),
        9_950.0..=RTT_US_MAX => format!("{milliseconds:.0} ms"),
        _ => "?".to_owned(),
    }
}
