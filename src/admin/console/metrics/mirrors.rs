//! Metrics of mirrors. Topics are no labels, because a mirror may have thousands.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;

use super::{encode_counter, encode_gauge_family};
use crate::console::mirror_totals::{Lag, STATES, Totals};
use crate::mirror::{MirrorReport, Mirrors};

/// Name, help text, and the value if this broker has one.
type Gauge = (&'static str, &'static str, fn(&MirrorReport, &Totals) -> Option<u64>);

const GAUGES: [Gauge; 6] = [
    ("mirror_paused", "1 if the mirror is paused, or deleted while its topics remain", |mirror, _| {
        Some(mirror.options.as_ref().is_none_or(|options| options.is_paused == Some(true)).into())
    }),
    ("mirror_problems", "Problems that this broker has found, without those of failed topics", |mirror, totals| {
        Some((mirror.problems.len() + totals.problems) as u64)
    }),
    ("mirror_skipped_records", "Records that the source deleted before this broker copied them", |_, totals| {
        Some(totals.skipped_records)
    }),
    ("mirror_poll_age_seconds", "Time since the controller has read the topics of the source", |mirror, _| {
        mirror.poll_age_seconds
    }),
    ("mirror_group_offsets_age_seconds", "Age of the group offsets that were copied last", |mirror, _| {
        mirror.group_offsets_age_seconds
    }),
    ("mirror_late_records", "Records at the source after the end of promoted copies", |mirror, totals| {
        mirror.poll_age_seconds.map(|_| totals.late_records)
    }),
];

pub(super) struct MirrorMetrics(pub Arc<Mirrors>);

impl fmt::Debug for MirrorMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MirrorMetrics")
    }
}

impl Collector for MirrorMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let reports = self.0.reporter.local_report();
        let named = reports.iter().filter(|mirror| !mirror.name.is_empty());
        let mirrors: Vec<_> = named.map(|mirror| (mirror, Totals::of(&mirror.topics))).collect();
        for (name, help, read) in GAUGES {
            let samples = mirrors.iter().filter_map(|(mirror, totals)| {
                Some(([("mirror", mirror.name.as_str())], read(mirror, totals)? as f64))
            });
            encode_gauge_family(&mut encoder, name, help, samples)?;
        }
        // Other brokers would count every running copy as `copying`. A deleted mirror has no running copies.
        let known = mirrors.iter().filter(|(mirror, _)| mirror.poll_age_seconds.is_some() || mirror.options.is_none());
        let topics = known.flat_map(|(mirror, totals)| {
            let labels = |state| [("mirror", mirror.name.as_str()), ("state", state)];
            STATES.map(|(state, name)| (labels(name), totals.topics(state) as f64))
        });
        encode_gauge_family(&mut encoder, "mirror_topics", "Topics of the mirror in this state", topics)?;
        let lags = |read: fn(Lag) -> u64| {
            let polled = mirrors.iter().filter(|(mirror, _)| mirror.poll_age_seconds.is_some());
            polled.flat_map(move |(mirror, totals)| {
                let labels = |backlog| [("mirror", mirror.name.as_str()), ("backlog", backlog)];
                [(labels("yes"), read(totals.backlog) as f64), (labels("no"), read(totals.current) as f64)]
            })
        };
        let help = "Records of the source that are not copied yet";
        encode_gauge_family(&mut encoder, "mirror_lag_records", help, lags(|lag| lag.records))?;
        let help = "Longest time since a topic had all records of its source";
        encode_gauge_family(&mut encoder, "mirror_lag_seconds", help, lags(|lag| lag.seconds.unwrap_or(0)))?;
        let help = "Bytes of batches that this broker has copied, for all mirrors";
        encode_counter(&mut encoder, "mirror_copied_bytes", help, self.0.copied_bytes.load(Relaxed))
    }
}
