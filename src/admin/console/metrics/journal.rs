//! Metrics of the journal, the storage class `auto` and early acknowledgement.

use std::fmt;

use prometheus_client::encoding::DescriptorEncoder;

use super::{MetricSources, encode_counter, encode_gauge};

impl MetricSources {
    pub(super) fn encode_journal(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let status = self.produce.paths.class_status();
        let gauges = [
            ("journal_available", "0 if journal topics would use the bucket now", f64::from(status.obstacle.is_none())),
            ("journal_bytes", "Bytes of segments that wait for the bucket", status.journal_bytes as f64),
            ("journal_limit_bytes", "The setting journal_bytes", status.journal_bytes_max as f64),
            ("journal_oldest_segment_seconds", "Age of the oldest segment on disk", status.oldest_segment_seconds),
            ("journal_damaged_files", "Journal files that are damaged or cannot be read", status.damaged_files as f64),
            (
                "auto_uses_journal",
                "1 if the storage class auto has chosen the journal",
                status.auto_uses_journal.into(),
            ),
        ];
        gauges.into_iter().try_for_each(|(name, help, value)| encode_gauge(encoder, name, help, value))?;
        let counters = [
            ("journal_segments", "Segments that this broker has begun as the writer", status.segments),
            ("journal_chunks", "Chunks of this broker that were synced on two disks", status.chunks),
            ("journal_written_bytes", "Bytes of those chunks", status.written_bytes),
            ("journal_served_bytes", "Bytes of the journal sent to readers in other zones", status.served_bytes),
            ("journal_failed_appends", "Appends that failed on this broker or its backup", status.failed_appends),
            ("journal_fallbacks", "Produce requests that used the bucket instead of the journal", status.fallbacks),
            ("auto_changes", "Changes of the storage class auto between journal and bucket", status.auto_changes),
            ("early_records", "Records that were acknowledged before they were stored", status.early_records),
            ("early_records_lost", "Records acknowledged early whose commit has failed", status.early_records_lost),
        ];
        counters.into_iter().try_for_each(|(name, help, value)| encode_counter(encoder, name, help, value))
    }
}
