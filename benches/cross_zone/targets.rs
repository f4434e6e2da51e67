//! Performance targets, compared with the measured values.

use std::fmt::Write as _;

use crate::report::ReportRow;

struct Target {
    system: &'static str,
    /// Prefix of the workload's name.
    workload: &'static str,
    description: &'static str,
    measured: fn(&ReportRow) -> Option<f64>,
    is_met: fn(f64) -> bool,
}

const TARGETS: [Target; 17] = [
    Target::milepost("", "idle floor ≤ 7 KB/s", idle_of_three, |rate| rate <= 7_000.0),
    Target::milepost("", "GETs per object and zone ≤ 1.2", |row| row.gets_per_object_per_zone, |gets| gets <= 1.2),
    Target::milepost("", "those of consumers ≤ 1.05", |row| row.consumer_gets_per_object_per_zone, |gets| gets <= 1.05),
    Target::milepost("a: 16 partitions", "over idle ≤ 0.0031", over_idle, |ratio| ratio <= 0.0031),
    Target::milepost("a: 16 partitions, 3 MiB", "over idle ≤ 0.0007", over_idle, |ratio| ratio <= 0.0007),
    Target::milepost("b", "over idle ≤ 0.03", over_idle, |ratio| ratio <= 0.03),
    Target::milepost("c: 1000 partitions, 1.25 MB", "over idle ≤ 0.05", over_idle, |ratio| ratio <= 0.05),
    Target::milepost("c: 1000 partitions, 3 MiB", "over idle ≤ 0.02", over_idle, |ratio| ratio <= 0.02),
    Target::milepost("e", "over idle ≤ 0.001", over_idle, |ratio| ratio <= 0.001),
    Target::milepost("f", "crossed ≤ 1 MB", |row| Some(row.cross_zone_bytes as f64), |bytes| bytes <= 1e6),
    Target::milepost("f", "serving in < 10 s", |row| row.serving_after_s, |seconds| seconds < 10.0),
    Target::milepost("g: journal, no readers", "over idle ≤ 1.1", over_idle, |ratio| ratio <= 1.1),
    Target::milepost("g: journal, three", "over idle ≤ 2.2", over_idle, |ratio| ratio <= 2.2),
    Target::milepost("h", "over idle ≤ 0.0031", over_idle, |ratio| ratio <= 0.0031),
    Target::milepost("i: auto, full rate", "over idle ≤ 0.0031", over_idle, |ratio| ratio <= 0.0031),
    Target::milepost("a", "failed records: none", |row| Some(row.failed_records as f64), |records| records == 0.0),
    Target {
        system: "kafka",
        workload: "a",
        description: "ratio ≥ 2.5",
        measured: |row| row.cross_zone_ratio,
        is_met: |ratio| ratio >= 2.5,
    },
];

fn over_idle(row: &ReportRow) -> Option<f64> {
    row.cross_zone_ratio_above_idle
}

/// The target applies to three brokers. Later rows of the same cluster would only repeat it.
fn idle_of_three(row: &ReportRow) -> Option<f64> {
    let applies = row.offered_bytes > 0 && !row.workload.contains("brokers a zone");
    applies.then_some(row.idle_floor_bytes_per_s)
}

impl Target {
    const fn milepost(
        workload: &'static str,
        description: &'static str,
        measured: fn(&ReportRow) -> Option<f64>,
        is_met: fn(f64) -> bool,
    ) -> Target {
        Target { system: "milepost", workload, description, measured, is_met }
    }
}

/// One line per target and matching row, and the number of those that are missed.
pub fn check_targets(rows: &[ReportRow]) -> (String, usize) {
    let (mut text, mut missed) = ("targets\n".to_owned(), 0);
    for target in &TARGETS {
        let matching =
            rows.iter().filter(|row| row.system == target.system && row.workload.starts_with(target.workload));
        for row in matching {
            let Some(measured) = (target.measured)(row) else { continue };
            let is_met = (target.is_met)(measured);
            missed += usize::from(!is_met);
            let result = if is_met { "met   " } else { "MISSED" };
            let _ =
                writeln!(text, "{result} {:29} {measured:>13.5}  {}, {}", target.description, row.system, row.workload);
        }
    }
    (text, missed)
}
