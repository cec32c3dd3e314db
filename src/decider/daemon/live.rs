//! Publishes the leader's previews of pending fences. The dashboard uses them to show countdowns and the state of the
//! safety gates.
//!
//! A preview describes a fence that has not happened yet: the time that remains, the safety checks (gates) that it
//! must pass, and the instances that would be evacuated.
//!
//! The journal records only changes, so it cannot show the remaining time of a grace period. All previews share one
//! document, which is deleted when there are no previews.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::{Duration, Instant};

use ha_decider_core::Preview;
use ha_model::UtcTime;
use ha_support::clock;
use ha_support::log::{Chain, now_and_then};
use serde::{Deserialize, Serialize};

use crate::journal::{Journal, JournalError, LEASE_DURATION};

/// The kind and the name under which the journal stores the document.
const KIND: &str = "previews";
const NAME: &str = "all";

/// The shortest time between two writes.
const PERIOD_MIN: Duration = Duration::from_secs(1);

/// The longest time between two writes.
const PERIOD_MAX: Duration = Duration::from_secs(600);

/// While only the countdowns change, the time between writes is the previews' age divided by this number. For example,
/// previews that are ten minutes old are written once a minute. This saves writes, because an incident can await
/// approval for days.
const AGE_DIVISOR: u32 = 10;

/// Maximum number of instances listed in the document. Each preview gets an equal share. Instances beyond that share
/// are counted but not listed.
const INSTANCES_MAX: usize = 2000;

/// A preview as it is published.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LivePreview {
    /// The preview. Excluded instances are listed first, so that truncation removes them last.
    pub preview: Preview,
    /// The number of instances omitted from the preview.
    pub omitted: usize,
}

/// Publishes the previews during one leadership term.
#[derive(Debug, Default)]
pub struct PreviewPublisher {
    /// When the latest write was attempted.
    attempted_at: Option<Instant>,
    /// What the database holds. It is None until a write succeeds, because the database may still hold a former
    /// leader's previews.
    published: Option<Published>,
}

#[derive(Debug, Clone, Copy)]
struct Published {
    /// The [`outline`] hash of the previews.
    outline_hash: u64,
    /// When previews with this hash were first written.
    since: Instant,
}

impl PreviewPublisher {
    /// Publishes the previews of a decision step if a write is due. A failure is only logged, because it must not
    /// interrupt a failover.
    pub async fn publish(&mut self, journal: &Journal, token: u64, previews: Vec<Preview>) {
        let now = clock::now();
        let outline_hash = outline(&previews);
        if !self.is_due(&previews, outline_hash, now) {
            return;
        }
        let result = write_document(journal, token, previews).await;
        self.attempted_at = Some(now);
        match result {
            Ok(()) => {
                let since = self.unchanged_since(outline_hash).unwrap_or(now);
                self.published = Some(Published {
                    outline_hash,
                    since,
                });
            }
            Err(error) => {
                // It is now unknown what the database holds.
                self.published = None;
                // The warning is rate-limited. The empty subject makes all failures share one limit.
                if let Some(suppressed) = now_and_then("decider previews", "", now) {
                    let error = Chain(&error);
                    tracing::warn!(suppressed, "failed to publish pending fences: {error}");
                }
            }
        }
    }

    /// Returns when previews with this hash were first published, or None if the database may hold others.
    fn unchanged_since(&self, outline_hash: u64) -> Option<Instant> {
        let published = self.published?;
        (published.outline_hash == outline_hash).then_some(published.since)
    }

    /// Whether to write now. Changed previews wait for [`PERIOD_MIN`], and unchanged ones longer as they age.
    fn is_due(&self, previews: &[Preview], outline_hash: u64, now: Instant) -> bool {
        let period = match self.unchanged_since(outline_hash) {
            // The document has already been deleted.
            Some(_) if previews.is_empty() => return false,
            Some(since) => {
                let age = now.duration_since(since);
                (age / AGE_DIVISOR).clamp(PERIOD_MIN, PERIOD_MAX)
            }
            None => PERIOD_MIN,
        };
        self.attempted_at.is_none_or(|at| now >= at + period)
    }
}

/// Stores the previews, or deletes the document if there are none.
async fn write_document(
    journal: &Journal,
    token: u64,
    previews: Vec<Preview>,
) -> Result<(), JournalError> {
    let mut changed = Vec::new();
    let mut removed = Vec::new();
    if previews.is_empty() {
        removed.push(NAME.to_owned());
    } else {
        changed.push((NAME.to_owned(), truncate_previews(previews)));
    }
    journal.publish(token, KIND, &changed, &removed).await
}

/// The published previews, unless they are so old that their renewal is overdue. They are current only while there is a
/// leader, which writes every change at once.
pub async fn read(journal: &Journal, now: UtcTime) -> Result<Vec<LivePreview>, JournalError> {
    let document = journal.published_one(KIND, NAME).await?;
    let mut previews: Vec<LivePreview> = document.map(|(_, previews)| previews).unwrap_or_default();
    let age_max = (PERIOD_MAX + LEASE_DURATION).as_secs_f64();
    previews.retain(|live| now.seconds_since(live.preview.at).abs() < age_max);
    Ok(previews)
}

/// Hashes the previews, leaving out the numbers that change every second, such as the remaining grace time. Previews
/// with the same hash differ only in details that need not be published at once.
pub fn outline<'p>(previews: impl IntoIterator<Item = &'p Preview>) -> u64 {
    let mut hasher = DefaultHasher::new();
    for preview in previews {
        let assessment = &preview.assessment;
        let grace_reason = assessment.grace.as_ref().map(|grace| &grace.detail);
        let gate_remedies: Vec<_> = assessment.gates.iter().map(|gate| gate.opened_by).collect();
        (preview.incident, assessment.mode, assessment.verdict).hash(&mut hasher);
        (grace_reason, assessment.is_due(), gate_remedies).hash(&mut hasher);
        for instance in &preview.instances {
            (&instance.id, &instance.exclusion).hash(&mut hasher);
        }
    }
    hasher.finish()
}

/// Cuts each preview's list of instances down to an equal share of [`INSTANCES_MAX`].
fn truncate_previews(previews: Vec<Preview>) -> Vec<LivePreview> {
    let share = INSTANCES_MAX / previews.len().max(1);
    let truncate = |mut preview: Preview| {
        let omitted = preview.instances.len().saturating_sub(share);
        // Excluded instances sort first, so that they are the last to be cut off.
        preview
            .instances
            .sort_by_key(|instance| instance.exclusion.is_none());
        preview.instances.truncate(share);
        LivePreview { preview, omitted }
    };
    previews.into_iter().map(truncate).collect()
}

#[cfg(test)]
mod tests {
    use ha_decider_core::{Assessment, Grace, Mode, PREVIEWS_MAX, Prospect, Verdict};
    use ha_model::UtcTime;

    use super::*;

    /// A preview whose last instance is excluded.
    fn preview(remaining_seconds: u64, instances: usize) -> Preview {
        let instance = |number: usize| Prospect {
            id: number.to_string(),
            name: String::new(),
            exclusion: (number == instances).then(|| "local disk".to_owned()),
        };
        let grace = Grace {
            seconds: 30,
            remaining_seconds,
            detail: String::new(),
        };
        Preview {
            incident: 1,
            host: "node-1".to_owned(),
            at: UtcTime::from_unix_micros(0),
            assessment: Assessment {
                mode: Mode::Auto,
                row: 2,
                verdict: Verdict::FailedStorage,
                evidence: String::new(),
                grace: Some(grace),
                gates: Vec::new(),
                missing: Vec::new(),
            },
            instances: (1..=instances).map(instance).collect(),
        }
    }

    #[test]
    fn writes_are_rate_limited_and_stop_without_previews() {
        let start = clock::now();
        let first_due = |age: u64, old: &[Preview], new: &[Preview]| {
            let at = |seconds| start + Duration::from_secs(age + seconds);
            let publisher = PreviewPublisher {
                attempted_at: Some(at(0)),
                published: Some(Published {
                    outline_hash: outline(old),
                    since: start,
                }),
            };
            (0..1000).find(|seconds| publisher.is_due(new, outline(new), at(*seconds)))
        };
        let counting = [preview(9, 1)];
        let held = [preview(0, 1)];
        assert_eq!(first_due(0, &counting, &[preview(8, 1)]), Some(1));
        assert_eq!(first_due(90, &counting, &[preview(8, 1)]), Some(10));
        assert_eq!(first_due(90, &counting, &held), Some(1));
        assert_eq!(first_due(86_400, &held, &held), Some(600));
        assert_eq!(first_due(86_400, &held, &[]), Some(1));
        assert_eq!(first_due(0, &[], &[]), None);
        let clears_leftovers = PreviewPublisher::default().is_due(&[], outline([]), start);
        assert!(clears_leftovers);
    }

    #[test]
    fn a_mass_outage_lists_excluded_instances_first_and_counts_the_rest() {
        let published = truncate_previews(vec![preview(0, 100); PREVIEWS_MAX]);
        let listed = published.iter().map(|live| live.preview.instances.len());
        assert_eq!(listed.sum::<usize>(), INSTANCES_MAX);
        assert_eq!(published[0].preview.instances[0].id, "100");
        assert_eq!(published[0].omitted, 60);
    }
}
