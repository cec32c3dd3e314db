//! Implements the `forget` and `reset-identity` commands.
//!
//! Both keep history and deduplication records, so a replayed reading cannot restore removed state.

use std::collections::{BTreeMap, BTreeSet};

use crate::config::nearest::all_nearest;
use crate::model::{UtcTime, meters};
use crate::storage::error::StoreError;
use crate::storage::plan::rounds;
use crate::storage::plan::seq_set::SeqSet;
use crate::storage::plan::subject;
use crate::storage::schema;
use crate::storage::session::{Existing, SqlTable, table, values};
use crate::storage::write::transaction::{RETIRED, Transaction, seen_of};

/// Who was heard within this time is there, and would come back with its next reading: four rounds of
/// an agent with Ceilometer's shortest usual interval of 15 s. Two lives that were both heard within it are two agents.
const HEARD_LATELY_SECONDS: f64 = 60.0;

/// Up to which number the epochs of an observer move no state. What was seen of them stays.
const RETIRED_EPOCHS: SqlTable = table(
    "ha_seen",
    "failed to retire the host's agent epochs",
    Existing::Changes(&["observer", "epoch", "runs", "seen_at"]),
);

/// How a host is forgotten.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ForgetOptions {
    /// Also one that was heard lately.
    pub force: bool,
    /// Change nothing.
    pub dry_run: bool,
}

/// What came of it.
#[derive(Debug, Clone, PartialEq)]
pub enum Forgetting {
    /// It is forgotten, or would be.
    Forgotten(Forgotten),
    /// Nothing was changed: it was heard, or told of, only just now.
    HeardLately {
        /// By whom: its own agent, or another's.
        observer: String,
        /// How long ago.
        age_seconds: f64,
    },
    /// Nobody of that name is known.
    Unknown {
        /// The names that are nearest to it.
        nearest: Vec<String>,
    },
}

/// The rows that were removed.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Forgotten {
    /// States that it observed.
    pub states: u64,
    /// States of others that were about it.
    pub states_of_others: u64,
    /// Paths by which it was heard.
    pub paths: u64,
    /// Its rounds of instances.
    pub rounds: u64,
    /// Its rows as an observer.
    pub observers: u64,
    /// How long ago anything about it was last stored.
    pub last_heard_seconds: f64,
}

/// What came of letting a lower epoch be the present, for a host that lost its state directory while its clock was
/// behind.
#[derive(Debug, Clone, PartialEq)]
pub enum Resetting {
    /// It is done, or would be.
    Reset(Reset),
    /// Nothing was changed: the life that was heard last is the newest anyway.
    NotNeeded {
        /// Its epoch.
        epoch: i64,
        /// How long ago it was heard.
        age_seconds: f64,
    },
    /// Nothing was changed: another life was heard only just now as well.
    StillThere {
        /// Its epoch.
        epoch: i64,
        /// How long ago it was heard.
        age_seconds: f64,
    },
    /// Nobody of that name has said anything.
    Unknown {
        /// The names that are nearest to it.
        nearest: Vec<String>,
    },
}

/// What was changed.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Reset {
    /// The epoch that is the present now.
    pub epoch: i64,
    /// How long ago it was heard.
    pub age_seconds: f64,
    /// The epoch that was the present.
    pub was_epoch: i64,
    /// How many epochs move no state any more.
    pub retired: usize,
    /// States that were removed.
    pub states: u64,
}

/// A life of an observer, as far as anything is known of it.
#[derive(Debug, Clone, Copy, Default)]
struct KnownLife {
    /// The greatest number that was stored or is shown.
    last: i64,
    /// When anything of it was last stored; 0 if only states are known of it.
    seen_at: i64,
    /// Up to which number it moves no state.
    retired_seq: i64,
}

impl Transaction {
    /// Forgets a host, unless it is unknown or was heard lately.
    pub(crate) async fn forget_host(
        &mut self,
        host: &str,
        force: bool,
    ) -> Result<Forgetting, StoreError> {
        let mut heard = self.heard_observers().await?;
        let mut names: BTreeSet<String> = heard.iter().map(|(name, _)| name.clone()).collect();
        heard.retain(|(observer, _)| observer == host);
        let text = "SELECT state.observer, meter, resource_id, state.received_at, round.received_at \
             FROM ha_state AS state LEFT JOIN ha_round AS round \
             ON round.observer = state.observer AND round.round = state.round \
             WHERE meter IN (?,?,?,?,?)";
        let meters = subject::METERS.map(Into::into).into();
        let ask = self.session.ask("failed to look up the host", text, meters);
        let told: Vec<(String, String, String, i64, Option<i64>)> = ask.await?;
        // Observers stop probing the addresses that an agent reported once it is removed.
        let text = "SELECT count(*) FROM ha_state WHERE observer = ? AND meter = ?";
        let values = values![host, &*meters::HOST.name];
        let ask = self
            .session
            .ask_one("failed to look up the host", text, values);
        let reported: i64 = ask.await?;
        let mut of_others = Vec::new();
        for (observer, meter, resource_id, own, shared) in told {
            let at = own.max(shared.unwrap_or(own));
            match subject::host_of(&observer, &meter, &resource_id) {
                Some(about) if about == host => {
                    heard.extend((reported == 0).then(|| (observer.clone(), at)));
                    of_others.push((observer, meter, resource_id));
                }
                Some(about) => drop(names.insert(about.to_owned())),
                None => {}
            }
        }
        let last = heard
            .into_iter()
            .max_by_key(|(observer, at)| (*at, observer.clone()));
        let Some((observer, at)) = last else {
            let nearest = nearest(host, &names);
            return Ok(Forgetting::Unknown { nearest });
        };
        let age_seconds = self.age(at);
        if age_seconds < HEARD_LATELY_SECONDS && !force {
            return Ok(Forgetting::HeardLately {
                observer,
                age_seconds,
            });
        }
        // Who looks at a timeline later sees that it had been silent.
        let text = "INSERT INTO ha_change \
             (since, observer, meter, resource_id, epoch, seq, volume, before_volume, before_until) \
             SELECT ?, state.observer, meter, resource_id, beat.epoch, first_seq + round_place, volume, volume, \
             beat.received_at FROM ha_state AS state JOIN ha_round AS beat \
             ON beat.observer = state.observer AND beat.round = state.round \
             WHERE state.observer = ? AND meter = 'compute.heartbeat' AND beat.round = ? \
             AND beat.received_at < ? - beat.believed_for";
        let values = values![self.now, host, rounds::BEAT, self.now];
        self.session
            .run("failed to delete the host's current state", text, values)
            .await?;
        // No copy of what is known now brings it back, by whichever door it comes.
        self.retire(host, |_, last| last).await?;
        self.drop_from("ha_host_key", host).await?;
        let mut forgotten = Forgotten {
            last_heard_seconds: age_seconds,
            ..Forgotten::default()
        };
        // Its own looks at itself are among these; they are counted once, by whoever comes first.
        for (observer, meter, resource_id) in of_others {
            let count = match observer == host {
                true => &mut forgotten.states,
                false => &mut forgotten.states_of_others,
            };
            let text = "DELETE FROM ha_state WHERE observer = ? AND meter = ? AND resource_id = ?";
            let values = values![observer, meter, resource_id];
            *count += self
                .session
                .run("failed to delete the host's current state", text, values)
                .await?
                .changed;
        }
        forgotten.states += self.drop_from("ha_state", host).await?;
        forgotten.paths = self.drop_from("ha_path", host).await?;
        forgotten.rounds = self.drop_from("ha_instance_round", host).await?;
        forgotten.observers = self.drop_from("ha_observer", host).await?;
        self.drop_from("ha_round", host).await?;
        for table in ["ha_liveness", "ha_maintenance", "ha_host_alias"] {
            let dropped = self.drop_from(table, host).await;
            schema::unless_outdated(&mut self.session, dropped).await?;
        }
        Ok(Forgetting::Forgotten(forgotten))
    }

    /// Lets the life of an observer that was heard last be its present. Whatever it said in other lives is history from
    /// then on.
    pub(crate) async fn reset_identity(&mut self, host: &str) -> Result<Resetting, StoreError> {
        let mut lives = self.lives(host).await?;
        lives.retain(|_, life| life.retired_seq < RETIRED);
        let newest = lives.last_key_value();
        let last = lives
            .iter()
            .max_by_key(|(epoch, life)| (life.seen_at, **epoch));
        let (Some((&newest, top)), Some((&epoch, life))) = (newest, last) else {
            let observers = self.heard_observers().await?;
            let names = observers.into_iter().map(|(name, _)| name).collect();
            let nearest = nearest(host, &names);
            return Ok(Resetting::Unknown { nearest });
        };
        let (age_seconds, age_of_newest) = (self.age(life.seen_at), self.age(top.seen_at));
        if epoch == newest {
            return Ok(Resetting::NotNeeded { epoch, age_seconds });
        }
        if age_of_newest < HEARD_LATELY_SECONDS {
            return Ok(Resetting::StillThere {
                epoch: newest,
                age_seconds: age_of_newest,
            });
        }
        let up_to = |other, _| if other == epoch { 0 } else { RETIRED };
        let retired = self.retire(host, up_to).await?;
        // What the other lives show would stand above all that the present one says.
        let states = self.drop_from("ha_state", host).await?;
        for table in ["ha_path", "ha_round", "ha_instance_round", "ha_observer"] {
            self.drop_from(table, host).await?;
        }
        Ok(Resetting::Reset(Reset {
            epoch,
            age_seconds,
            was_epoch: newest,
            retired,
            states,
        }))
    }

    /// Every observer that has any state or path, and when anything of it was last stored.
    async fn heard_observers(&mut self) -> Result<Vec<(String, i64)>, StoreError> {
        let text = "SELECT observer, max(received_at) FROM ha_state GROUP BY observer \
             UNION ALL SELECT observer, max(received_at) FROM ha_path GROUP BY observer \
             UNION ALL SELECT observer, received_at FROM ha_observer";
        self.session
            .ask("failed to list reporting hosts", text, vec![])
            .await
    }

    /// How many seconds ago a moment was, by the database's clock.
    fn age(&self, at: i64) -> f64 {
        UtcTime::from_unix_micros(self.now).seconds_since(UtcTime::from_unix_micros(at))
    }

    /// Drops all rows of an observer; returns how many there were.
    async fn drop_from(&mut self, table: &str, observer: &str) -> Result<u64, StoreError> {
        let text = format!("DELETE FROM {table} WHERE observer IN (*)");
        self.session
            .run_for(
                "failed to delete the host's current state",
                &text,
                &[observer],
            )
            .await
    }

    /// The lives of an observer, by epoch.
    async fn lives(&mut self, observer: &str) -> Result<BTreeMap<i64, KnownLife>, StoreError> {
        let operation = "failed to read the host's agent epochs";
        let text = "SELECT epoch, runs, seen_at, retired_seq FROM ha_seen WHERE observer = ?";
        let ask = self.session.ask(operation, text, values![observer]);
        let seen: Vec<(i64, Vec<u8>, i64, i64)> = ask.await?;
        let mut lives = BTreeMap::new();
        for (epoch, runs, seen_at, retired_seq) in seen {
            let runs = seen_of(observer, epoch, &runs);
            let life = KnownLife {
                last: i64::try_from(runs.last()).unwrap_or(i64::MAX),
                seen_at,
                retired_seq,
            };
            lives.insert(epoch, life);
        }
        let text = "SELECT epoch, max(seq) FROM (SELECT epoch, seq FROM ha_state WHERE observer = ? \
             UNION ALL SELECT epoch, seq FROM ha_observer WHERE observer = ?) AS shown GROUP BY epoch";
        let ask = self
            .session
            .ask(operation, text, values![observer, observer]);
        let shown: Vec<(i64, i64)> = ask.await?;
        for (epoch, last) in shown {
            let life = lives.entry(epoch).or_default();
            life.last = life.last.max(last);
        }
        Ok(lives)
    }

    /// Retires each life of an observer up to the number that is said of it, by its epoch and its greatest
    /// number: nothing up to there moves a state again. What was seen stays, so that its copies are still told from what
    /// is new. Returns how many are retired further than before.
    async fn retire(
        &mut self,
        observer: &str,
        up_to: impl Fn(i64, i64) -> i64,
    ) -> Result<usize, StoreError> {
        let mut rows = Vec::new();
        for (epoch, life) in self.lives(observer).await? {
            let up_to = up_to(epoch, life.last);
            if up_to > life.retired_seq {
                rows.push(vec![
                    ("observer", observer.into()),
                    ("epoch", epoch.into()),
                    // For a life of which no history was stored.
                    ("runs", SeqSet::default().encode().into()),
                    ("seen_at", self.now.into()),
                    ("retired_seq", up_to.into()),
                ]);
            }
        }
        let count = rows.len();
        self.session.put(&RETIRED_EPOCHS, rows).await?;
        self.memory.forget();
        Ok(count)
    }
}

fn nearest(host: &str, names: &BTreeSet<String>) -> Vec<String> {
    let nearest = all_nearest(host, names.iter().map(String::as_str));
    nearest.into_iter().map(str::to_owned).collect()
}
