//! Weighs the findings of all checks against each other and against the decider's mode.
//!
//! A failure of one check is lowered to a warning if another check shows that it does no harm. For example, this host
//! may be unable to reach Neutron, although the leading decider has just shown that Nova can.
//!
//! The leading decider tests its OpenStack rights whenever it makes a coverage report. `rights_ok` means that this test
//! passed, and `coverage_slow` that no new report arrived in time, so that an earlier one was used.
//!
//! Pure: no I/O and no clock.

use ha_doctor::{Code, Finding};

/// The services that the decider needs only through Nova, and only for some instances. This host may have no route to
/// them.
const TESTED_THROUGH_NOVA: [Code; 3] = [
    Code::neutron_unavailable,
    Code::cinder_unavailable,
    Code::glance_unavailable,
];

/// Returns the findings with their final verdicts.
pub(super) fn weigh(findings: Vec<Finding>, is_failover_enabled: bool) -> Vec<Finding> {
    let has = |code| findings.iter().any(|finding| finding.is(code));
    let is_report_new = !has(Code::coverage_slow);
    let has_leader_just_reached_services = has(Code::rights_ok) && is_report_new;
    let has_doctor_reached_services = has(Code::openstack_ok);

    let mut weighed = Vec::new();
    for finding in findings {
        let is_harmless = if finding.is_any(&TESTED_THROUGH_NOVA) {
            has_leader_just_reached_services
        } else if finding.is(Code::coverage_slow) {
            // A late report could mean that OpenStack hangs, unless this command has had answers from it.
            has_doctor_reached_services
        } else {
            false
        };
        let mut finding = finding.tolerated_if(is_harmless);
        if is_failover_enabled {
            // This raises the warnings about faults that would stop a failover to failures.
            finding = finding.with_failover_enabled();
        }
        weighed.push(finding);
    }
    weighed
}

#[cfg(test)]
mod tests {
    use ha_doctor::CheckResult::{Fail, Warn};

    use super::*;

    #[test]
    fn a_finding_is_tolerated_only_if_another_confirms_what_it_leaves_open() {
        for (first, others, verdict) in [
            (Code::cinder_unavailable, &[Code::rights_ok][..], Warn),
            (
                Code::cinder_unavailable,
                &[Code::rights_ok, Code::coverage_slow],
                Fail,
            ),
            (Code::cinder_unavailable, &[Code::coverage_late], Fail),
            (Code::placement_unavailable, &[Code::rights_ok], Fail),
            (Code::coverage_slow, &[Code::openstack_ok], Warn),
            (Code::coverage_slow, &[Code::clouds_file_unchecked], Fail),
            (Code::coverage_late, &[Code::openstack_ok], Fail),
        ] {
            let mut all = vec![first.found("")];
            all.extend(others.iter().map(|code| code.found("")));
            assert_eq!(weigh(all.clone(), true)[0].verdict, verdict, "{all:#?}");
            assert_eq!(weigh(all, false)[0].verdict, Warn);
        }
    }
}
