//! Writes a cloud's past into its database: each host fails once a year, and loses an instance every day.

use ha_support::clock;
use serde_json::{Value as Json, json};

use crate::region::{INSTANCES_PER_HOST, Region, host_name};

const DAYS: usize = 365;
const DAY_MICROS: usize = 24 * 3600 * 1_000_000;

/// The ID of the newest closed incident. Earlier ones count down from it.
const NEWEST_INCIDENT: usize = 10_000;
const ENTRIES_PER_INCIDENT: usize = 200;
const ASSESSMENTS_PER_INCIDENT: usize = 10;

/// Adds the incidents that are listed by default. A new cloud has them too, so that its answers are as long.
pub(crate) fn add_first_week(region: &Region) {
    let rows = Vec::from_iter((0..DAYS).map(|number| format!("({number}, 'dead{number:04x}')")));
    region.sql(&format!(
        "CREATE TABLE numbers (n BIGINT, tag VARCHAR(8)); INSERT INTO numbers VALUES {}",
        rows.join(", ")
    ));
    for number in 0..incidents_in_a_week(region) {
        add_incident(region, number);
    }
}

pub(crate) fn add_a_year(region: &Region) {
    for number in incidents_in_a_week(region)..region.hosts {
        add_incident(region, number);
    }
    // The decider's own assessments have IDs from 1, so the copies take negative ones.
    region.sql(&format!(
        "INSERT INTO ha_assessment SELECT -(incident.id * 1000 + n), opened_at + n, incident.host, model.basis \
         FROM ha_incident AS incident, numbers, (SELECT basis FROM ha_assessment LIMIT 1) AS model \
         WHERE closed_at IS NOT NULL AND n < {ASSESSMENTS_PER_INCIDENT}"
    ));
    add_deleted_instances(region);
}

fn incidents_in_a_week(region: &Region) -> usize {
    (region.hosts * 7).div_ceil(DAYS)
}

/// Adds a recovered incident and its journal. Number 0 is the newest.
fn add_incident(region: &Region, number: usize) {
    let (id, host) = (NEWEST_INCIDENT - number, host_name(region.hosts - number));
    let at = clock::utc().before((3600 + number * DAYS * 24 * 3600 / region.hosts) as f64);
    let instance = |index: usize| {
        let record = json!({
            "name": format!("guest-{id}-{index}"), "state": "recovered", "since": at, "priority": 0,
            "detail": "running on simulated-00002", "destination": "simulated-00002",
            "refusals": 0, "errors": 0, "migration_floor": 0, "requested_at": at, "running_at": at,
        });
        (format!("{id:08}-0000-4000-8000-{index:012}"), record)
    };
    let record = json!({
        "id": id, "host": host, "cluster": "", "verdict": "failed_dead", "phase": "releasing",
        "failed_at": at, "opened_at": at, "phase_since": at, "has_disabled": false, "has_forced_down": false,
        "closed": {"at": at, "ending": "recovered", "message": "the host is back in service"},
        "needs": [], "running": [], "levels_off": [],
        "instances": Json::from_iter((0..INSTANCES_PER_HOST).map(instance)),
    });
    let at = at.unix_micros();
    region.sql(&format!(
        "INSERT INTO ha_incident VALUES ({id}, '{host}', '', 'recovered', 'failed_dead', {at}, {at}, {at}, {at}, '{record}');
         INSERT INTO ha_journal SELECT {id} * 1000 + n, {at} + n, 1, '{host}', {id}, 'instance', \
         'a guest is recovered: running on simulated-00002', NULL FROM numbers WHERE n < {ENTRIES_PER_INCIDENT}"
    ));
}

/// Copies the states of one instance of each host, once for each day, as if an earlier run of its agent had sent them.
fn add_deleted_instances(region: &Region) {
    region.sql(
        "CREATE TABLE models AS SELECT state.* FROM ha_state_stored AS state JOIN (SELECT observer, \
         min(resource_id) AS uuid FROM ha_state_stored WHERE meter = 'instance.state' GROUP BY observer) AS chosen \
         ON state.observer = chosen.observer AND state.meter IN ('instance', 'instance.state', 'power.state') \
         AND state.resource_id = chosen.uuid",
    );
    let age = format!("n * {DAY_MICROS}");
    // Each statement is short, so that the collector can write in between.
    for first in (1..=region.hosts).step_by(20) {
        let [first, last] = [first, first + 19].map(host_name);
        region.sql(&format!(
            "INSERT INTO ha_state_stored (observer, meter, resource_id, epoch, seq, volume, since, since_epoch, \
             since_seq, rounds, observed_at, received_at, believed_for, confirmed_at, tags, quality, metadata, paths) \
             SELECT observer, meter, replace(resource_id, substr(resource_id, 1, 8), tag), epoch - 1, seq, volume, \
             since - {age}, epoch - 1, since_seq, rounds, observed_at - {age}, received_at - {age}, believed_for, \
             confirmed_at - {age}, tags, quality, metadata, paths \
             FROM models, numbers WHERE observer BETWEEN '{first}' AND '{last}'"
        ));
    }
}
