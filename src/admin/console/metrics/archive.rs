//! Metrics of the log archive.

use std::fmt;
use std::sync::Arc;

use milepost_cluster::archive::Archive;
use milepost_cluster::metadata::{ArchivePhase, Cluster};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;

use super::{encode_counter, encode_gauge};

pub(super) struct ArchiveMetrics {
    pub archive: Arc<Archive>,
    pub cluster: Cluster,
}

impl fmt::Debug for ArchiveMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ArchiveMetrics")
    }
}

impl Collector for ArchiveMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let (status, root) = (self.archive.status(), self.cluster.view());
        let head =
            root.archive_head().filter(|head| root.is_archive_enabled() && head.phase == ArchivePhase::Restorable);
        let help = "How long a round of the log archive with all shards is overdue; 0 except on the controller";
        let lag_ms = if status.is_controller { status.lag_ms } else { 0 };
        encode_gauge(&mut encoder, "archive_lag_seconds", help, lag_ms as f64 / 1000.0)?;
        let help = "1 if the log archive is on and has a restore point";
        encode_gauge(&mut encoder, "archive_restorable", help, f64::from(head.is_some()))?;
        let help = "Time of the oldest restore point, in seconds since the Unix epoch";
        let horizon = head.map_or(f64::NAN, |head| head.horizon.time as f64 / 1000.0);
        encode_gauge(&mut encoder, "archive_horizon_timestamp_seconds", help, horizon)?;
        let rehearsal = status.rehearsal.as_ref().filter(|_| status.is_controller && head.is_some());
        let help = "1 if the latest rehearsal of a restore has failed; NaN without one, and except on the controller";
        let has_failed = rehearsal.map_or(f64::NAN, |rehearsal| rehearsal.problem.is_some().into());
        encode_gauge(&mut encoder, "archive_rehearsal_failed", help, has_failed)?;
        let help = "Time of that rehearsal, in seconds since the Unix epoch";
        let time = rehearsal.map_or(f64::NAN, |rehearsal| rehearsal.time_ms as f64 / 1000.0);
        encode_gauge(&mut encoder, "archive_rehearsal_timestamp_seconds", help, time)?;
        let counters = [
            ("archive_segments", "Segments written to the log archive", status.segments),
            ("archive_checkpoints", "Checkpoints added to the log archive", status.checkpoints),
            ("archive_failures", "Failed rounds and checkpoints of the log archive", status.failures),
        ];
        counters.into_iter().try_for_each(|(name, help, value)| encode_counter(&mut encoder, name, help, value))
    }
}
