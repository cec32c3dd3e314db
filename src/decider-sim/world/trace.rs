//! Records a run twice: as a log for people, and as short facts for tests.
//!
//! A test asserts on facts such as `n1 power_off bmc`, so that rewording a message does not break it. In the log, `*`
//! marks what the simulation did, and `>` the answer to an operator's command. All other lines are journal events.

use ha_decider_core::outages::Outage;
use ha_decider_core::{
    Action, Answer, Assessment, DrainReport, DrillReport, Event, EventKind, Incident, Opener,
    Request, Response,
};

use super::Seconds;

#[derive(Debug, Clone, Default)]
pub struct Trace {
    pub log: Vec<(Seconds, String)>,
    /// Short facts such as `n1 power_off bmc`; `tests/fixtures/scenarios/README.md` lists them.
    pub facts: Vec<(Seconds, String)>,
}

impl Trace {
    /// Logs something that the simulation did.
    pub fn note(&mut self, now: Seconds, text: &str) {
        self.log.push((now, format!("* {text}")));
    }

    pub fn fact(&mut self, now: Seconds, fact: String) {
        self.facts.push((now, fact));
    }

    /// The times of the facts that start with these words.
    pub fn times(&self, words: &str) -> Vec<Seconds> {
        let matching = self
            .facts
            .iter()
            .filter(|(_, fact)| starts_with_words(fact, words));
        matching.map(|(at, _)| *at).collect()
    }

    /// Whether any fact starts with these words.
    pub(crate) fn has(&self, words: &str) -> bool {
        self.facts
            .iter()
            .any(|(_, fact)| starts_with_words(fact, words))
    }

    /// Whether an operator has taken a host over from the decider by abandoning its incident.
    pub(crate) fn has_abandoned(&self, host: &str) -> bool {
        self.has(&format!("{host} closed abandoned"))
    }

    /// The log from time 0 on.
    pub fn text(&self) -> String {
        let lines = self.log.iter().filter(|(at, _)| *at >= 0);
        lines
            .map(|(at, line)| format!("{at:>5} {line}\n"))
            .collect()
    }

    /// Records an event of the decider's journal.
    pub(crate) fn event(&mut self, now: Seconds, event: &Event) {
        let Event {
            host,
            kind,
            message,
            ..
        } = event;
        let incident = event
            .incident
            .map(|id| format!(" #{id}"))
            .unwrap_or_default();
        let line = format!("{host}{incident} {kind}: {message}");
        // An event without a host would start with a space.
        self.log.push((now, line.trim_start().to_owned()));
        let subject = if host.is_empty() { "cloud" } else { host };
        self.fact(now, format!("{subject} event {kind}"));

        // The basis is the evidence and the assessment on which the decider has acted.
        let Some(basis) = &event.basis else {
            return;
        };
        match kind {
            EventKind::Verdict | EventKind::Opened => {
                self.record_verdict(now, host, &basis.assessment);
                for witness in &basis.case.peers.witnesses {
                    self.fact(now, format!("{host} witness {}", witness.host));
                }
            }
            EventKind::Held | EventKind::NeedsOperator | EventKind::WouldFence => {
                self.record_closed_gates(now, host, &basis.assessment);
            }
            _ => {}
        }
    }

    /// Records how a host's stored incident changed from `old` to `new`.
    pub fn incident(&mut self, now: Seconds, old: Option<&Incident>, new: &Incident) {
        let host = &new.host;
        // An earlier incident of the same host is no previous version of this one.
        let old = old.filter(|old| old.id == new.id);
        if old.is_none() {
            self.fact(now, format!("{host} opened {}", new.verdict));
        }
        let has_same_phase = old.is_some_and(|old| old.phase == new.phase);
        if !has_same_phase {
            self.fact(now, format!("{host} phase {}", new.phase));
        }
        let has_same_fence = old.is_some_and(|old| old.fence == new.fence);
        if new.fence.is_some() && !has_same_fence {
            let how = if new.is_storage_fenced() {
                "storage"
            } else {
                "off"
            };
            self.fact(now, format!("{host} fenced {how}"));
        }
        for need in &new.needs {
            let was_known =
                old.is_some_and(|old| old.needs.iter().any(|known| known.code == need.code));
            if !was_known {
                self.fact(now, format!("{host} needs {}", need.code));
            }
        }
        self.record_instance_changes(now, old, new);
        if let Some(closure) = &new.closed {
            self.fact(now, format!("{host} closed {}", closure.ending));
        }
    }

    /// Records each instance's new state, and its downtime when it first runs again.
    fn record_instance_changes(&mut self, now: Seconds, old: Option<&Incident>, new: &Incident) {
        for (id, instance) in &new.instances {
            let before = old.and_then(|old| old.instances.get(id));
            let has_same_state = before.is_some_and(|before| before.state == instance.state);
            if !has_same_state {
                self.fact(now, format!("{id} is {}", instance.state));
            }
        }
        for outage in Outage::of_stored_incident(new) {
            let before = old.and_then(|old| old.instances.get(&outage.instance));
            if before.is_none_or(|before| before.running_at.is_none()) {
                let seconds = outage.seconds(outage.started_at).floor();
                self.fact(now, format!("{} was down {seconds}", outage.instance));
            }
        }
    }

    /// Records the decider's answer to an operator's command.
    pub(crate) fn answer(&mut self, now: Seconds, answer: &Answer) {
        match &answer.response {
            Response::Done(text) => self.record_text_answer(now, "done", text),
            Response::Refused(text) => self.record_text_answer(now, "refused", text),
            Response::Drill(report) => self.record_drill(now, report),
            Response::Drain(report) => self.record_drain(now, report),
            Response::Explanation(report) => {
                self.record_explanation(now, &report.host, &report.assessment);
            }
            Response::Pending => {}
        }
    }

    /// Records an action that the executor started.
    pub fn action(&mut self, now: Seconds, request: &Request) {
        let host = &request.host;
        let name = request.action.name();
        let fact = match &request.action {
            Action::PowerOff { level } | Action::PowerOn { level } => {
                format!("{host} {name} {level}")
            }
            Action::ForceDown { is_down: false, .. } => format!("{host} clear_forced_down"),
            Action::Evacuate { instance, .. }
            | Action::Migrate { instance, .. }
            | Action::ConfirmMigration { instance }
            | Action::RemoveLeftovers { instance, .. }
            | Action::BindPorts { instance, .. }
            | Action::RepairAllocation { instance }
            | Action::ResetState { instance }
            | Action::ClearTask { instance, .. }
            | Action::RollBackDetach { instance }
            | Action::Stop { instance }
            | Action::Start { instance }
            | Action::Reboot { instance } => {
                format!("{instance} {name}")
            }
            Action::Disable { service, .. } | Action::Enable { service } => {
                format!("{service} {name}")
            }
            Action::SetMaintenance { is_on: false } => format!("{host} end_maintenance"),
            Action::HandOver => format!("decider {name}"),
            // These actions only read, and are not recorded.
            Action::ListServices
            | Action::ListCrashes
            | Action::ListGuestTrouble
            | Action::Audit { .. }
            | Action::ListDuplicates { .. }
            | Action::ListGuests
            | Action::FindQueued { .. }
            | Action::FindQueues { .. }
            | Action::MeasureRoom
            | Action::ReadConnections { .. }
            | Action::Survey { .. }
            | Action::InspectCeph { .. }
            | Action::ReadBlocklist { .. }
            | Action::ListSessions { .. }
            | Action::ReadBmcLog { .. }
            | Action::PowerStatus { .. } => return,
            _ => format!("{host} {name}"),
        };
        self.fact(now, fact);
    }

    fn log_answer(&mut self, now: Seconds, line: &str) {
        self.log.push((now, format!("> {line}")));
    }

    fn record_text_answer(&mut self, now: Seconds, result: &str, text: &str) {
        for line in text.lines() {
            self.log_answer(now, &format!("{result}: {line}"));
        }
        self.fact(now, format!("command {result}"));
    }

    /// Records the plan for emptying a host.
    fn record_drain(&mut self, now: Seconds, report: &DrainReport) {
        for instance in &report.instances {
            let line = format!(
                "> {} {}: {}",
                instance.name, instance.state, instance.detail
            );
            // An empty detail would leave a colon at the end.
            self.log
                .push((now, line.trim_end_matches([':', ' ']).to_owned()));
            self.fact(now, format!("{} plan {}", instance.id, instance.state));
        }
        if let Some(problem) = &report.problem {
            self.log_answer(now, &format!("problem: {problem}"));
            self.fact(now, "drain refused".to_owned());
        }
    }

    /// Records the checks for a failover drill.
    fn record_drill(&mut self, now: Seconds, report: &DrillReport) {
        for check in &report.checks {
            let result = if check.is_ok { "ok" } else { "failed" };
            self.log_answer(now, &format!("{} {result}: {}", check.name, check.detail));
            self.fact(now, format!("drill {} {result}", check.name));
        }
        let result = if report.has_passed() {
            "passed"
        } else {
            "refused"
        };
        self.fact(now, format!("drill {result}"));
    }

    /// Records the verdict about a host, and the row of the decision table that gave it.
    fn record_verdict(&mut self, now: Seconds, host: &str, assessment: &Assessment) {
        self.fact(now, format!("{host} verdict {}", assessment.verdict));
        self.fact(now, format!("{host} row {}", assessment.row));
    }

    /// Records each safety check (gate) that blocks a fence, with what would lift it, such as `approval`.
    fn record_closed_gates(&mut self, now: Seconds, host: &str, assessment: &Assessment) {
        for gate in assessment.gates.iter().filter(|gate| !gate.is_open) {
            let opener = gate.opened_by.map_or("", Opener::as_str);
            self.fact(now, format!("{host} gate {} {opener}", gate.gate));
        }
    }

    /// Records the answer to the command `explain`.
    fn record_explanation(&mut self, now: Seconds, host: &str, assessment: &Assessment) {
        for line in explanation_lines(host, assessment) {
            self.log_answer(now, line.trim_end());
        }
        self.fact(now, "command explained".to_owned());
        if !assessment.missing.is_empty() {
            self.fact(now, format!("{host} lacks-facts"));
        }
        self.record_verdict(now, host, assessment);
        self.record_closed_gates(now, host, assessment);
    }
}

fn explanation_lines(host: &str, assessment: &Assessment) -> Vec<String> {
    let Assessment {
        mode,
        row,
        verdict,
        evidence,
        grace,
        gates,
        missing,
    } = assessment;
    let mut lines = vec![format!("{host} ({mode}): {verdict}, row {row}: {evidence}")];
    if let Some(grace) = grace {
        lines.push(format!(
            "  grace period: {} of {} s left {}",
            grace.remaining_seconds, grace.seconds, grace.detail
        ));
    }
    for gate in gates {
        lines.push(if gate.is_open {
            format!("  {} open: {}", gate.gate, gate.detail)
        } else {
            format!("  {} closed: {}; {}", gate.gate, gate.detail, gate.remedy)
        });
    }
    lines.extend(missing.iter().map(|fact| format!("  missing: {fact}")));
    lines
}

/// Whether `fact` starts with these whole words: `n1 power_off` starts with `n1`, but `n10 power_off` does not.
pub fn starts_with_words(fact: &str, words: &str) -> bool {
    let rest = fact.strip_prefix(words);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
}
