//! The list of workloads and the systems that they run on.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;

use crate::kafka::Kafka;
use crate::load::TopicClass;
use crate::milepost::{Milepost, MilepostConfig};
use crate::system::System;
use crate::workloads::{RunDurations, Workload};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SystemKind {
    Milepost,
    Kafka,
    KafkaFollowerFetching,
}

impl SystemKind {
    pub fn name(self) -> &'static str {
        match self {
            SystemKind::Milepost => "milepost",
            SystemKind::Kafka => "kafka",
            SystemKind::KafkaFollowerFetching => "kafka-follower-fetching",
        }
    }
}

/// A workload on one system. The configuration only applies to Milepost.
pub struct SuiteItem {
    pub which: SystemKind,
    pub workload: Workload,
    config: MilepostConfig,
}

impl SuiteItem {
    /// `binary` is the Milepost broker.
    pub fn system(&self, binary: &Path, clients: PathBuf) -> Result<Box<dyn System>> {
        Ok(match self.which {
            SystemKind::Milepost => Box::new(Milepost::new(binary.to_owned(), clients, self.config.clone())?),
            SystemKind::Kafka => Box::new(Kafka::new(clients, false)?),
            SystemKind::KafkaFollowerFetching => Box::new(Kafka::new(clients, true)?),
        })
    }
}

pub fn times(is_quick: bool) -> RunDurations {
    let seconds = if is_quick { [8, 8, 15] } else { [20, 20, 60] }.map(Duration::from_secs);
    RunDurations { idle: seconds[0], warm: seconds[1], measured: seconds[2] }
}

const MB: u64 = 1_000_000;
const MIB: u64 = 1 << 20;

/// The quick suite is a part of the full one. `rate` is the bytes per second in each zone, `latency` the time that the
/// store adds to each request.
pub fn items(is_quick: bool, rate: u64, latency: Duration) -> Vec<SuiteItem> {
    let plain = Workload {
        name: "a: 16 partitions".to_owned(),
        class: TopicClass::Default,
        partitions: 16,
        bytes_per_second: rate,
        linger_ms: 50,
        readers: 1,
        with_later_phases: false,
    };
    let default = MilepostConfig {
        brokers_per_zone: 1,
        puts_per_second: None,
        puts_burst: None,
        object_bytes: None,
        store_latency: latency,
    };
    // Sets the request budget so that objects have this size at this rate. They may be larger when a broker has to
    // catch up.
    let objects = |bytes: u64| MilepostConfig {
        puts_per_second: Some(rate as f64 / bytes as f64),
        puts_burst: Some(1),
        object_bytes: Some(2 * bytes),
        ..default.clone()
    };
    let named = |name: &str| Workload { name: name.to_owned(), ..plain.clone() };
    let with_later = Workload { with_later_phases: true, ..plain.clone() };
    let many = |name: &str, partitions: u32, linger_ms: u32| Workload { partitions, linger_ms, ..named(name) };
    let hundred = many("b: 100 partitions", 100, 100);
    let thousand = many("c: 1000 partitions", 1000, 1000);
    let fan_out = Workload { readers: 3, ..named("d: fan-out") };

    let item = |which, workload: &Workload, config: &MilepostConfig| SuiteItem {
        which,
        workload: workload.clone(),
        config: config.clone(),
    };
    let mut items = vec![
        item(SystemKind::Milepost, &with_later, &default),
        item(SystemKind::Kafka, &with_later, &default),
        item(SystemKind::KafkaFollowerFetching, &plain, &default),
        item(SystemKind::Milepost, &named("a: 16 partitions, 3 MiB objects"), &objects(3 * MIB)),
        item(SystemKind::Milepost, &hundred, &objects(300_000)),
    ];
    let at_size = |name: &str, bytes: u64| {
        let workload = Workload { name: format!("{}, {name} objects", thousand.name), ..thousand.clone() };
        item(SystemKind::Milepost, &workload, &objects(bytes))
    };
    items.push(at_size("3 MiB", 3 * MIB));
    if !is_quick {
        items.push(at_size("1.25 MB", MB * 5 / 4));
        items.push(item(SystemKind::Milepost, &fan_out, &default));
        let two = MilepostConfig { brokers_per_zone: 2, ..default.clone() };
        let workload = Workload { name: format!("{}, two brokers a zone", fan_out.name), ..fan_out.clone() };
        items.push(item(SystemKind::Milepost, &workload, &two));
        let four = MilepostConfig { brokers_per_zone: 4, ..default.clone() };
        items.push(item(SystemKind::Milepost, &named("a: 16 partitions, four brokers a zone"), &four));
        items.push(item(SystemKind::Kafka, &hundred, &default));
        items.push(item(SystemKind::Kafka, &thousand, &default));
        items.push(item(SystemKind::Kafka, &fan_out, &default));
        items.push(item(SystemKind::KafkaFollowerFetching, &fan_out, &default));
        items.extend(class_workloads(&plain).map(|workload| item(SystemKind::Milepost, &workload, &default)));
    }
    items
}

fn class_workloads(plain: &Workload) -> [Workload; 5] {
    let of = |name: &str, class| Workload { name: name.to_owned(), class, ..plain.clone() };
    [
        Workload { readers: 0, ..of("g: journal, no readers", TopicClass::Journal) },
        of("g: journal, three reading zones", TopicClass::Journal),
        of("h: early acknowledgement", TopicClass::Early),
        Workload { bytes_per_second: MB / 3, ..of("i: auto, 1 MB/s", TopicClass::Auto) },
        of("i: auto, full rate", TopicClass::Auto),
    ]
}
