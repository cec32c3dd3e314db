//! Records a run as a human-readable log, and as short facts that do not depend on the wording of messages.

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

    /// The log from time 0 on.
    pub fn text(&self) -> String {
        let lines = self.log.iter().filter(|(at, _)| *at >= 0);
        lines
            .map(|(at, line)| format!("{at:>5} {line}\n"))
            .collect()
    }

    pub fn event(&mut self, now: Seconds, event: &Event) {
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
        self.log.push((now, line.trim_start().to_owned()));
        self.fact(now, format!("{host} event {kind}"));
        match (kind, &event.basis) {
            (EventKind::Verdict | EventKind::Opened, Some(basis)) => {
                self.record_verdict(now, host, &basis.assessment);
                for witness in &basis.case.peers.witnesses {
                    self.fact(now, format!("{host} witness {}", witness.host));
                }
            }
            (EventKind::Held | EventKind::NeedsOperator | EventKind::WouldFence, Some(basis)) => {
                self.record_closed_gates(now, host, &basis.assessment);
            }
            _ => {}
        }
    }

    /// Records how a stored incident changed.
    pub fn incident(&mut self, now: Seconds, old: Option<&Incident>, new: &Incident) {
        let host = &new.host;
        let old = old.filter(|old| old.id == new.id);
        if old.is_none() {
            self.fact(now, format!("{host} opened {}", new.verdict));
        }
        if old.is_none_or(|old| old.phase != new.phase) {
            self.fact(now, format!("{host} phase {}", new.phase));
        }
        if new.fence.is_some() && old.is_none_or(|old| old.fence != new.fence) {
            let how = if new.is_storage_fenced() {
                "storage"
            } else {
                "off"
            };
            self.fact(now, format!("{host} fenced {how}"));
        }
        for need in &new.needs {
            if old.is_none_or(|old| old.needs.iter().all(|known| known.code != need.code)) {
                self.fact(now, format!("{host} needs {}", need.code));
            }
        }
        for (id, instance) in &new.instances {
            let known = old.and_then(|old| old.instances.get(id));
            if known.is_none_or(|known| known.state != instance.state) {
                self.fact(now, format!("{id} is {}", instance.state));
            }
            let was_running = known.is_some_and(|known| known.running_at.is_some());
            if let Some(downtime) = new.downtime(instance)
                && !was_running
            {
                self.fact(now, format!("{id} was down {}", downtime.as_secs()));
            }
        }
        if let Some(closure) = &new.closed {
            self.fact(now, format!("{host} closed {}", closure.ending));
        }
    }

    pub fn answer(&mut self, now: Seconds, answer: &Answer) {
        let (word, text) = match &answer.response {
            Response::Done(text) => ("done", text),
            Response::Refused(text) => ("refused", text),
            Response::Pending => return,
            Response::Drill(report) => return self.record_drill(now, report),
            Response::Drain(report) => return self.record_drain(now, report),
            Response::Explanation(report) => {
                return self.record_explanation(now, &report.host, &report.assessment);
            }
        };
        self.log
            .extend(text.lines().map(|line| (now, format!("> {word}: {line}"))));
        self.fact(now, format!("command {word}"));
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
            | Action::ResetState { instance }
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
            // These only read, and are no facts that an expectation can name.
            Action::ListServices
            | Action::ListCrashes
            | Action::ListDuplicates { .. }
            | Action::ListGuests
            | Action::FindQueued { .. }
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

    fn record_drain(&mut self, now: Seconds, report: &DrainReport) {
        for instance in &report.instances {
            let line = format!(
                "> {} {}: {}",
                instance.name, instance.state, instance.detail
            );
            self.log
                .push((now, line.trim_end_matches([':', ' ']).to_owned()));
            self.fact(now, format!("{} plan {}", instance.id, instance.state));
        }
        if let Some(problem) = &report.problem {
            self.log.push((now, format!("> problem: {problem}")));
            self.fact(now, "drain refused".to_owned());
        }
    }

    fn record_drill(&mut self, now: Seconds, report: &DrillReport) {
        for check in &report.checks {
            let result = if check.is_ok { "ok" } else { "failed" };
            self.log
                .push((now, format!("> {} {result}: {}", check.name, check.detail)));
            self.fact(now, format!("drill {} {result}", check.name));
        }
        let result = if report.has_passed() {
            "passed"
        } else {
            "refused"
        };
        self.fact(now, format!("drill {result}"));
    }

    fn record_verdict(&mut self, now: Seconds, host: &str, assessment: &Assessment) {
        self.fact(now, format!("{host} verdict {}", assessment.verdict));
        self.fact(now, format!("{host} row {}", assessment.row));
    }

    fn record_closed_gates(&mut self, now: Seconds, host: &str, assessment: &Assessment) {
        for gate in assessment.gates.iter().filter(|gate| !gate.is_open) {
            let opener = gate.opened_by.map_or("", Opener::as_str);
            self.fact(now, format!("{host} gate {} {opener}", gate.gate));
        }
    }

    fn record_explanation(&mut self, now: Seconds, host: &str, assessment: &Assessment) {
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
        let lines = lines
            .iter()
            .map(|line| (now, format!("> {}", line.trim_end())));
        self.log.extend(lines);
        self.fact(now, "command explained".to_owned());
        if !missing.is_empty() {
            self.fact(now, format!("{host} lacks-facts"));
        }
        self.record_verdict(now, host, assessment);
        self.record_closed_gates(now, host, assessment);
    }
}

pub fn starts_with_words(fact: &str, words: &str) -> bool {
    let rest = fact.strip_prefix(words);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
}
