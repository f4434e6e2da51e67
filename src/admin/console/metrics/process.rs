//! Metrics that exist from the start of the process, also before the broker has joined its cluster.

use std::{fmt, fs};

use milepost_base::config::COMMIT;
use milepost_cluster::metadata::{FORMAT_LEVELS, RELEASE};
use nix::sys::resource::{Resource, UsageWho, getrlimit, getrusage};
use nix::sys::time::TimeValLike;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::Registry;

use crate::console::Readiness;
use crate::console::metrics::{encode_gauge, encode_gauge_family};

/// The unit of times in `/proc` (`USER_HZ`).
const TICKS_PER_SECOND: f64 = 100.0;

/// A registry without a prefix, with the version, the readiness and the standard metrics of a process.
pub(in crate::console) fn process_registry(readiness: Readiness) -> Registry {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(ProcessMetrics { readiness, start_time: start_time() }));
    registry
}

#[derive(Debug)]
struct ProcessMetrics {
    readiness: Readiness,
    start_time: Option<f64>,
}

impl Collector for ProcessMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let level = FORMAT_LEVELS.max.0.to_string();
        let build = [([("version", RELEASE), ("commit", COMMIT), ("format_level", &level)], 1.0)];
        encode_gauge_family(&mut encoder, "milepost_build_info", "The version of this broker; always 1", build)?;
        encode_gauge(&mut encoder, "milepost_ready", "1 if /ready returns 200", self.readiness.is_ready().into())?;
        if let Ok(usage) = getrusage(UsageWho::RUSAGE_SELF) {
            let seconds = (usage.user_time() + usage.system_time()).num_microseconds() as f64 / 1e6;
            let help = "CPU time in user and system mode";
            let metric = encoder.encode_descriptor("process_cpu_seconds", help, None, MetricType::Counter)?;
            ConstCounter::new(seconds).encode(metric)?;
        }
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        let bytes = |key| number_after(&status, key).map(|kib| kib * 1024.0);
        let files_max = getrlimit(Resource::RLIMIT_NOFILE).ok().map(|(soft, _)| soft as f64);
        let gauges = [
            ("process_resident_memory_bytes", "Resident memory", bytes("VmRSS:")),
            ("process_virtual_memory_bytes", "Virtual memory", bytes("VmSize:")),
            ("process_threads", "Threads", number_after(&status, "Threads:")),
            ("process_open_fds", "Open file descriptors", open_files()),
            ("process_max_fds", "Limit for open file descriptors", files_max),
            ("process_start_time_seconds", "Start of the process, in seconds since the Unix epoch", self.start_time),
        ];
        for (name, help, value) in gauges {
            value.map_or(Ok(()), |value| encode_gauge(&mut encoder, name, help, value))?;
        }
        Ok(())
    }
}

/// The first number in the line that begins with `key`.
fn number_after(text: &str, key: &str) -> Option<f64> {
    text.lines().find_map(|line| line.strip_prefix(key))?.split_whitespace().next()?.parse().ok()
}

fn open_files() -> Option<f64> {
    // Since Linux 6.2 the size of the directory is their number. Listing it is slow with 100,000 connections.
    match fs::metadata("/proc/self/fd").ok()?.len() {
        0 => Some(fs::read_dir("/proc/self/fd").ok()?.count() as f64),
        count => Some(count as f64),
    }
}

fn start_time() -> Option<f64> {
    let boot_time = number_after(&fs::read_to_string("/proc/stat").ok()?, "btime")?;
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    // Field 22. Field 2 is the name of the program in parentheses, which may contain spaces.
    let ticks: f64 = stat.rsplit_once(')')?.1.split_whitespace().nth(19)?.parse().ok()?;
    Some(boot_time + ticks / TICKS_PER_SECOND)
}
