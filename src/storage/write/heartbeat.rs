//! Stores collector heartbeats and takes over the hosts of a collector whose heartbeats stopped.

use std::collections::BTreeMap;
use std::time::Duration;

use super::transaction::Transaction;
use crate::model::ClockOff;
use crate::storage::error::StoreError;
use crate::storage::plan::listening::{
    HEARD_TOGETHER_MICROS, Heartbeat, Listening, ReportingHosts,
};
use crate::storage::schema::view::SIGN_MICROS_MAX;
use crate::storage::session::{DbSession, Existing, FromRow, SqlRow, SqlTable, table, values};

/// Each collector's newest sign of life, and for how long it has listened without a gap.
const COLLECTORS: SqlTable = table(
    "ha_collector",
    "failed to store the collector heartbeat",
    Existing::Changes(&["collector"]),
);

/// How old it is when others take its hosts over, so that these aren't unknown in between.
const LATE_MICROS: i64 = 3 * 1_000_000;

/// How long a collector that no host was last heard by is remembered: a day.
const REMEMBERED_MICROS: i64 = 24 * 3600 * 1_000_000;

/// After so many signs in a row that somebody else wrote, another collector has this one's name.
const STRANGERS_MAX: u32 = 3;

/// A collector as the database knows it.
#[derive(Debug, Clone)]
pub struct ListeningCollector {
    /// Its name.
    collector: String,
    /// The machine that it runs on: who is heard there by it proves nothing about a network.
    host: String,
    /// The newest sign that was written, by the database's clock.
    written: Option<i64>,
    /// How often in a row a newer one was found, which somebody else wrote. Beyond [`STRANGERS_MAX`] it stays.
    strangers: u32,
}

/// A heartbeat that a collector sent to itself and received through its socket and queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CollectorHeartbeat {
    /// How long ago it was sent.
    pub age: Duration,
    /// How long ago something was lost that had arrived; None if nothing ever was.
    pub lost: Option<Duration>,
    /// Who lives, and says nothing that may move a state.
    pub clocks_off: Vec<ClockOff>,
    /// How many messages the collector has refused since its start, by why.
    pub refused: BTreeMap<String, u64>,
}

/// What it proves.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Listened {
    /// How many hosts the collector hears, or heard together before it heard nobody any more.
    pub hosts: u64,
    /// For how long it has heard none of three or more hosts; None if it hears some, or has fewer.
    pub deaf_for: Option<Duration>,
    /// Whether another collector has the same name.
    pub is_double: bool,
}

impl ListeningCollector {
    /// A collector of this name on this machine.
    pub fn new(collector: impl Into<String>, host: impl Into<String>) -> Self {
        ListeningCollector {
            collector: collector.into(),
            host: host.into(),
            written: None,
            strangers: 0,
        }
    }

    /// Whether another collector has its name. Each would vouch for hosts that only the other one hears, so neither does,
    /// until it is started anew.
    fn is_double(&mut self, sent_at: Option<i64>) -> bool {
        let newer = sent_at.zip(self.written);
        if newer.is_some_and(|(found, written)| found > written) {
            self.strangers = self.strangers.saturating_add(1);
        } else if self.strangers < STRANGERS_MAX {
            self.strangers = 0;
        }
        self.strangers >= STRANGERS_MAX
    }

    /// What it wrote is gone.
    pub(crate) fn forget(&mut self) {
        self.written = None;
    }
}

/// What a fresh connection finds about a collector.
pub(crate) struct Reception {
    /// When the newest sign that is there was sent, and for how long the collector had listened by then.
    before: Option<(i64, Listening)>,
    heard: ReportingHosts,
    /// Collectors that give no sign any more, with the ways by which hosts of theirs could be heard here.
    orphans: Vec<(String, String)>,
    /// When it looked, by the database's clock.
    now: i64,
}

impl Reception {
    /// Whether what the collector has written is there.
    pub(crate) fn is_of(&self, listener: &ListeningCollector) -> bool {
        let sent_at = self.before.map(|(sent_at, _)| sent_at);
        let is_there = |written| sent_at.is_some_and(|at| at >= written - SIGN_MICROS_MAX);
        listener.written.is_none_or(is_there)
    }
}

/// Looks at who was heard by a collector.
pub(crate) async fn look(
    session: &mut DbSession,
    listener: &ListeningCollector,
) -> Result<Reception, StoreError> {
    let ListeningCollector {
        collector, host, ..
    } = listener;
    let operation = "failed to read the previous collector heartbeat";
    let text = "SELECT sent_at, listened_since, listened_until, hosts FROM ha_collector \
         WHERE collector = ?";
    let found: Vec<Signed> = session.ask(operation, text, values![collector]).await?;
    // What can't be a host, as `may_be_host` has it, may be a test on this machine, and proves nothing of the network.
    let text = "SELECT count(*), max(received_at), min(believed_for) FROM ha_observer \
         WHERE collector = ? AND observer <> ? AND observer NOT LIKE '%@%' AND received_at > \
         (SELECT max(received_at) FROM ha_observer \
         WHERE collector = ? AND observer <> ? AND observer NOT LIKE '%@%') - ?";
    let values = values![collector, host, collector, host, HEARD_TOGETHER_MICROS];
    let (hosts, last, patience) = session.ask_one(operation, text, values).await?;
    let patience: Option<i64> = patience;
    let now = session.now().await?;
    Ok(Reception {
        now,
        orphans: orphans(session, listener, now).await?,
        before: found
            .first()
            .map(|Signed(sent_at, before)| (*sent_at, *before)),
        heard: ReportingHosts {
            hosts,
            last,
            patience: patience.unwrap_or_default(),
        },
    })
}

/// When a sign was sent, and what it proved.
struct Signed(i64, Listening);

impl FromRow for Signed {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        let sent_at = row.read()?;
        let listening = Listening {
            since: row.read()?,
            until: row.read()?,
            hosts: row.read()?,
        };
        Ok(Signed(sent_at, listening))
    }
}

impl Transaction {
    /// Writes what a sign of life proves.
    pub(crate) async fn prove_listening(
        &mut self,
        listener: &mut ListeningCollector,
        hearing: Reception,
        sign: CollectorHeartbeat,
    ) -> Result<Listened, StoreError> {
        let Reception {
            before,
            heard,
            orphans,
            now,
        } = hearing;
        let ago = |age: Duration| now - i64::try_from(age.as_micros()).unwrap_or(i64::MAX);
        let is_double = listener.is_double(before.map(|(sent_at, _)| sent_at));
        // Whoever is taken over has to be listened to first; and who has a double never has listened for long enough.
        let begins_anew = (is_double || !orphans.is_empty()).then_some(now);
        let sent_at = ago(sign.age);
        let lost_at = sign.lost.map(ago).max(begins_anew);
        let before = before.map(|(_, before)| before);
        let listening = Listening::after(before, heard, Heartbeat { sent_at, lost_at });
        let collector = listener.collector.as_str();
        if listener.written.is_none() {
            // Those that no host was last heard by.
            let text = "DELETE FROM ha_collector WHERE sent_at < ? \
                 AND collector NOT IN (SELECT collector FROM ha_observer)";
            let values = values![now - REMEMBERED_MICROS];
            self.session
                .run("failed to delete stale collector records", text, values)
                .await?;
        }
        let row = vec![
            ("collector", collector.into()),
            ("sent_at", sent_at.into()),
            ("stored_at", self.now.into()),
            ("listened_since", listening.since.into()),
            ("listened_until", listening.until.into()),
            ("hosts", listening.hosts.into()),
            (
                "refused",
                serde_json::to_string(&sign.refused)
                    .unwrap_or_default()
                    .into(),
            ),
        ];
        self.session.put(&COLLECTORS, vec![row]).await?;
        for (silent, path) in orphans {
            // Of which this way was open when they were heard last.
            let text = "UPDATE ha_observer SET collector = ? WHERE collector = ? \
                 AND EXISTS (SELECT 1 FROM ha_path WHERE ha_path.observer = ha_observer.observer \
                 AND ha_path.path = ? AND ha_path.received_at >= ha_observer.received_at - ha_observer.believed_for)";
            let values = values![collector, silent, path];
            self.session
                .run(
                    "failed to take over hosts from an unresponsive collector",
                    text,
                    values,
                )
                .await?;
        }
        for off in sign.clocks_off {
            // Its history has to have grown. That of whoever sends again what it said before doesn't; an epoch that is
            // refused has none.
            let text = "UPDATE ha_observer SET clock_off_at = ? WHERE observer = ? \
                 AND (epoch < ? OR EXISTS (SELECT 1 FROM ha_seen WHERE ha_seen.observer = ha_observer.observer \
                 AND ha_seen.epoch = ? AND ha_seen.seen_at >= ?))";
            let heard_at = ago(off.age);
            let epoch = i64::try_from(off.epoch).unwrap_or(i64::MAX);
            let values = values![heard_at, off.observer, epoch, epoch, heard_at - LATE_MICROS];
            self.session
                .run("failed to record host clock skew", text, values)
                .await?;
        }
        listener.written = Some(sent_at);
        let deaf_for = listening.deaf_for(sent_at, heard.patience);
        Ok(Listened {
            hosts: u64::try_from(listening.hosts).unwrap_or(0),
            deaf_for: deaf_for.map(Duration::from_micros),
            is_double,
        })
    }
}

/// Collectors that give no sign any more, with the ways by which hosts of theirs reported to the last that bring
/// others to this collector since.
async fn orphans(
    session: &mut DbSession,
    listener: &ListeningCollector,
    now: i64,
) -> Result<Vec<(String, String)>, StoreError> {
    let ListeningCollector {
        collector, host, ..
    } = listener;
    let operation = "failed to check for unresponsive collectors";
    let late = now - LATE_MICROS;
    let text = "SELECT count(*) FROM ha_collector WHERE collector <> ? AND sent_at < ?";
    let silent: i64 = session
        .ask_one(operation, text, values![collector, late])
        .await?;
    if silent == 0 {
        return Ok(Vec::new());
    }
    let text = "SELECT DISTINCT silent.collector, path.path \
         FROM ha_collector AS silent JOIN ha_observer AS who ON who.collector = silent.collector \
         JOIN ha_path AS path ON path.observer = who.observer \
         JOIN (SELECT open.path AS path, max(open.received_at) AS heard_at \
         FROM ha_path AS open JOIN ha_observer AS heard ON heard.observer = open.observer \
         WHERE heard.collector = ? AND heard.observer <> ? AND heard.observer NOT LIKE '%@%' \
         GROUP BY open.path) AS mine \
         ON mine.path = path.path \
         WHERE silent.collector <> ? AND silent.sent_at < ? AND mine.heard_at > silent.sent_at + ? \
         AND path.received_at >= who.received_at - who.believed_for";
    let values = values![collector, host, collector, late, LATE_MICROS];
    session.ask(operation, text, values).await
}
