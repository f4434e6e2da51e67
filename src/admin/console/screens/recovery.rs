//! Could the cluster be restored from its bucket now, and to when?

use bytes::Bytes;
use maud::{Markup, html};
use milepost_base::rpc;
use milepost_base::runtime::now_ms;
use milepost_cluster::archive::ArchiveStatus;
use milepost_cluster::metadata::{ArchiveHead, ArchivePhase, RootState};
use milepost_types::{FormatLevel, ROOT_SHARD, ShardId};
use serde::Serialize;

use super::findings::with_restore_risks;
use super::problems::Problems;
use super::shards::names_of;
use super::{Answer, Failure, Params, Screen, Severity};
use crate::console::access::Viewer;
use crate::console::collector::Collector;
use crate::console::html::parts::{command, stat};
use crate::console::html::units::{clock, duration, timestamp};
use crate::status::ClusterSnapshot;

/// As in the alert MilepostArchiveStalled.
const LAG_MAX_MS: u64 = 60_000;
/// A result is no longer trusted when the next rehearsal is this late.
const REHEARSAL_TIME_MAX_MS: i64 = 3_600_000;
const NO_KEY: &str = "Unknown broker configs would not be restored, nor users if the controller runs 0.2.2 or earlier.";
const NO_KEY_ADVICE: &str = "Set archive_key_file on all brokers.";

#[derive(Clone, Serialize)]
pub struct Recovery {
    answer: Answer,
    state: ArchiveState,
    oldest_time_ms: Option<i64>,
    newest_time_ms: Option<i64>,
    lag_seconds: Option<f64>,
    absent_shards: Vec<ShardId>,
    omits_secrets: bool,
    rehearsal_time_ms: Option<i64>,
    rehearsal_problem: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum ArchiveState {
    NeedsUpgrade,
    Off,
    Starting,
    Current,
    Stalled,
    /// No controller has responded.
    Unknown,
}

impl Recovery {
    /// Sends one request to the controller, and none to the object store.
    pub async fn read(snapshot: &ClusterSnapshot) -> Recovery {
        let root = &snapshot.root;
        if root.format_level() < FormatLevel::SECOND {
            return Recovery::new(ArchiveState::NeedsUpgrade, None, None);
        }
        if !root.is_archive_enabled() {
            return Recovery::new(ArchiveState::Off, None, None);
        }
        let status = controller_status(snapshot).await;
        Recovery::of_enabled(root.archive_head(), status).with_deleted_topics(root)
    }

    /// A shard with only deleted topics is no lag of the archive, but it stops garbage collection.
    fn with_deleted_topics(mut self, root: &RootState) -> Recovery {
        if self.absent_shards.is_empty() {
            return self;
        }
        let in_use = root.shards_of(|topic| !topic.deleting);
        let is_blocking = |shard: &ShardId| self.absent_shards.contains(shard) && !in_use.contains(shard);
        let mut deleted = root.retained_topics().into_iter().map(|(topic, _)| topic);
        if let Some(topic) = deleted.find(|topic| topic.placement.iter().any(is_blocking)) {
            // The id, because a topic in use may have the name by then.
            self.answer.detail += &format!(
                " Garbage collection waits for a shard of the deleted topic “{0}”. Start its brokers, or give the topic \
                 up with `milepost topics delete {0} --purge --id={1}`.",
                topic.name, topic.id
            );
            if self.answer.severity != Severity::Critical {
                self.answer.severity = Severity::Warning;
            }
        }
        self
    }

    fn of_enabled(head: Option<&ArchiveHead>, status: Option<ArchiveStatus>) -> Recovery {
        let head = head.filter(|head| head.phase == ArchivePhase::Restorable);
        let status = status.filter(|status| status.is_controller);
        let state = match &status {
            None => ArchiveState::Unknown,
            Some(status) if status.lag_ms > LAG_MAX_MS => ArchiveState::Stalled,
            Some(_) if head.is_none() => ArchiveState::Starting,
            Some(_) => ArchiveState::Current,
        };
        Recovery::new(state, head, status)
    }

    fn new(state: ArchiveState, head: Option<&ArchiveHead>, status: Option<ArchiveStatus>) -> Recovery {
        let lag_seconds = status.as_ref().map(|status| status.lag_ms as f64 / 1000.0);
        let status = status.unwrap_or_default();
        let oldest_time_ms = head.map(|head| head.horizon.time);
        Recovery {
            answer: answer(state, oldest_time_ms, &status),
            state,
            oldest_time_ms,
            newest_time_ms: head.map(|head| head.segment.time),
            lag_seconds,
            absent_shards: status.absent.iter().copied().collect(),
            omits_secrets: status.omits_secrets,
            rehearsal_time_ms: status.rehearsal.as_ref().map(|rehearsal| rehearsal.time_ms),
            rehearsal_problem: status.rehearsal.and_then(|rehearsal| rehearsal.problem),
        }
    }
}

async fn controller_status(snapshot: &ClusterSnapshot) -> Option<ArchiveStatus> {
    let controller = snapshot.root.broker(snapshot.leader(ROOT_SHARD)?.0)?;
    snapshot.client.call::<ArchiveStatus>(controller, rpc::ARCHIVE_STATUS, Bytes::new()).await.ok()
}

fn answer(state: ArchiveState, oldest_time_ms: Option<i64>, status: &ArchiveStatus) -> Answer {
    match state {
        ArchiveState::NeedsUpgrade => Answer::new(
            Severity::Info,
            "No restore is possible at format level 1.",
            "The log archive begins when the upgrade is finalized. That cannot be undone.",
        ),
        ArchiveState::Off => Answer::new(
            Severity::Info,
            "No restore is possible: the log archive is off.",
            "Delete the config milepost.archive.enable of all brokers to turn it on.",
        ),
        ArchiveState::Starting => {
            Answer::new(Severity::Info, "Not yet: the log archive is starting.", "It has to reach all shards once.")
        }
        ArchiveState::Unknown => Answer::new(
            Severity::Warning,
            "Unknown: no controller responds.",
            "The command below needs only the bucket.",
        ),
        ArchiveState::Stalled => stalled_answer(oldest_time_ms.is_some(), status),
        ArchiveState::Current => rehearsed_answer(oldest_time_ms.unwrap_or_default(), status),
    }
}

fn rehearsed_answer(oldest_time_ms: i64, status: &ArchiveStatus) -> Answer {
    let Some(rehearsal) = &status.rehearsal else {
        let detail = "The archive is current. The controller reads it back about a minute after its start.";
        return Answer::new(Severity::Info, "Unknown: no restore has been rehearsed yet.", detail);
    };
    let age = duration(now_ms().saturating_sub(rehearsal.time_ms).max(0) as f64 / 1000.0);
    if let Some(problem) = &rehearsal.problem {
        let detail =
            format!("Cause: {problem}. The controller replaces damaged objects of the archive, and tries again.");
        return Answer::new(Severity::Critical, format!("No: the rehearsal of a restore failed {age} ago."), detail);
    }
    if now_ms().saturating_sub(rehearsal.due_ms) > REHEARSAL_TIME_MAX_MS {
        let headline = format!("Unknown: the last rehearsal of a restore was {age} ago.");
        return Answer::new(Severity::Warning, headline, "The next one is overdue. Run `milepost restore --verify`.");
    }
    let headline =
        format!("Yes, to now or to a time since {}.", timestamp(oldest_time_ms.max(rehearsal.intact_since_ms)));
    let rehearsed = format!("The newest restore point was loaded {age} ago.");
    if status.omits_secrets {
        Answer::new(Severity::Info, headline, format!("{rehearsed} {NO_KEY} {NO_KEY_ADVICE}"))
    } else {
        Answer::new(
            Severity::Ok,
            headline,
            format!("{rehearsed} Records that are not archived yet would get higher offsets."),
        )
    }
}

/// The error of the store may contain values of settings, which the console does not show.
fn stalled_answer(is_restorable: bool, status: &ArchiveStatus) -> Answer {
    let headline = format!("The log archive is {} behind.", duration(status.lag_ms as f64 / 1000.0));
    let effect =
        if is_restorable { "A restore would give later records new offsets." } else { "No restore is possible yet." };
    let absent: Vec<ShardId> = status.absent.iter().copied().collect();
    let cause = if status.error.is_some() || absent.is_empty() {
        "Look for “log archive not written” in the log of the controller.".to_owned()
    } else {
        format!("It lacks entries of {}.", names_of(&absent))
    };
    let detail = format!("{effect} Transactions, strict topics and administrative requests may time out. {cause}");
    Answer::new(Severity::Critical, headline, detail)
}

impl Problems {
    pub(super) fn check_recovery(&mut self, recovery: &Recovery) {
        // A missing controller is a problem of the root shard, and a start that does not end becomes a stall.
        if matches!(recovery.state, ArchiveState::NeedsUpgrade | ArchiveState::Off | ArchiveState::Stalled)
            || recovery.state == ArchiveState::Current
                && matches!(recovery.answer.severity, Severity::Warning | Severity::Critical)
        {
            let Answer { severity, headline, detail } = recovery.answer.clone();
            self.add(severity, headline, &detail, None).link = Some("recovery".to_owned());
        }
        if recovery.state == ArchiveState::Unknown
            && self.found.iter().all(|problem| problem.severity <= Severity::Info)
        {
            let title = "The state of the log archive is unknown.".to_owned();
            self.add(Severity::Info, title, "The controller has not reported it.", None);
        }
        if recovery.omits_secrets {
            self.add(Severity::Info, NO_KEY.to_owned(), NO_KEY_ADVICE, None).link = Some("recovery".to_owned());
        }
    }
}

impl Screen for Recovery {
    const PATH: &'static str = "recovery";
    const SECTION: &'static str = "Recovery";
    const QUESTION: &'static str = "Could I restore now, and to when?";

    async fn collect(collector: &Collector, params: &Params, _: &Viewer) -> Result<Recovery, Failure> {
        let state = collector.state().await?;
        let (recovery, histories) =
            tokio::join!(collector.recovery(&state), collector.histories(&state, params.history()));
        let recovery = recovery.as_deref().cloned().ok_or_else(Failure::collecting)?;
        Ok(Recovery { answer: with_restore_risks(recovery.answer, &state.snapshot, &histories), ..recovery })
    }

    fn answer(&self) -> &Answer {
        &self.answer
    }

    fn evidence(&self, _: &Params) -> Markup {
        let lag = self.lag_seconds.map_or_else(|| "–".to_owned(), duration);
        html! {
            dl.stats {
                (time_stat("Oldest restore point", self.oldest_time_ms))
                (time_stat("Last archived change", self.newest_time_ms))
                (time_stat("Last rehearsal", self.rehearsal_time_ms))
                (stat("Lag of the archive", &lag, "beyond archive_interval"))
            }
            div.card {
                div.heading { h2 { "Check the bucket" } }
                p.empty {
                    "A rehearsal loads only the archive. With the settings of a broker, this command runs a whole "
                    "restore in memory and changes nothing."
                }
                p.empty { (command("milepost restore --verify --config /etc/milepost/milepost.toml")) }
            }
        }
    }
}

fn time_stat(label: &str, time_ms: Option<i64>) -> Markup {
    match time_ms {
        Some(ms) => stat(label, &clock(ms), timestamp(ms).split('T').next().unwrap_or_default()),
        None => stat(label, "–", ""),
    }
}

#[cfg(test)]
mod tests {
    use milepost_cluster::metadata::SegmentId;

    use super::*;

    fn status(lag_ms: u64) -> ArchiveStatus {
        let rehearsal = Some(milepost_cluster::archive::Rehearsal {
            time_ms: now_ms(),
            due_ms: now_ms(),
            problem: None,
            intact_since_ms: 0,
        });
        ArchiveStatus { is_controller: true, lag_ms, rehearsal, ..ArchiveStatus::default() }
    }

    fn recovery(phase: ArchivePhase, status: ArchiveStatus) -> Recovery {
        let at = |time| SegmentId { time, ..SegmentId::default() };
        let head = ArchiveHead { segment: at(9000), horizon: at(2000), phase, ..ArchiveHead::default() };
        Recovery::of_enabled(Some(&head), Some(status))
    }

    fn severities(recovery: &Recovery) -> Vec<Severity> {
        let mut problems = Problems { found: Vec::new(), bootstrap: String::new() };
        problems.check_recovery(recovery);
        problems.found.iter().map(|problem| problem.severity).collect()
    }

    #[test]
    fn lag_is_a_problem_but_the_age_of_the_last_segment_is_not() {
        let current = recovery(ArchivePhase::Restorable, status(LAG_MAX_MS));
        assert_eq!(current.answer.headline, "Yes, to now or to a time since 1970-01-01T00:00:02Z.");
        assert!(severities(&current).is_empty());
        for phase in [ArchivePhase::Restorable, ArchivePhase::Starting] {
            assert_eq!(severities(&recovery(phase, status(LAG_MAX_MS + 1))), [Severity::Critical]);
        }
    }

    #[test]
    fn without_a_recent_rehearsal_the_answer_is_unknown() {
        for rehearsal in [
            None,
            Some(milepost_cluster::archive::Rehearsal { time_ms: 0, due_ms: 1, problem: None, intact_since_ms: 0 }),
        ] {
            let recovery = recovery(ArchivePhase::Restorable, ArchiveStatus { rehearsal, ..status(0) });
            assert!(recovery.answer.headline.starts_with("Unknown"));
        }
    }

    #[test]
    fn level_1_an_archive_that_is_off_and_a_missing_key_are_only_notices() {
        for state in [ArchiveState::NeedsUpgrade, ArchiveState::Off] {
            assert_eq!(severities(&Recovery::new(state, None, None)), [Severity::Info]);
        }
        let without_key = recovery(ArchivePhase::Restorable, ArchiveStatus { omits_secrets: true, ..status(0) });
        assert_eq!(severities(&without_key), [Severity::Info]);
    }

    #[test]
    fn an_archive_that_begins_again_has_no_restore_point() {
        for phase in [ArchivePhase::Starting, ArchivePhase::Ended] {
            let starting = recovery(phase, status(0));
            assert_eq!((starting.state, starting.oldest_time_ms), (ArchiveState::Starting, None));
        }
    }

    #[test]
    fn the_status_of_a_former_controller_is_ignored() {
        let unknown = recovery(ArchivePhase::Restorable, ArchiveStatus::default());
        assert_eq!((unknown.state, unknown.lag_seconds), (ArchiveState::Unknown, None));
        assert_eq!(unknown.newest_time_ms, Some(9000));
    }

    #[test]
    fn a_stall_names_absent_shards_but_not_the_error_of_the_store() {
        let absent = ArchiveStatus { absent: [ShardId(3)].into(), ..status(90_000) };
        assert!(stalled_answer(true, &absent).detail.ends_with("It lacks entries of shard 3."));
        let failing = ArchiveStatus { error: Some("s3://private".to_owned()), ..absent };
        let detail = stalled_answer(true, &failing).detail;
        assert!(detail.contains("log of the controller") && !detail.contains("private"));
    }
}
