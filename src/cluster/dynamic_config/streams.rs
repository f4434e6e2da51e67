//! The effective configs of a Streams group (KIP-1071).

use std::time::Duration;

use crate::dynamic_config::{limits, split_list};
use crate::metadata::{ConfigResourceId, RootState};

#[derive(Debug, Clone)]
pub struct StreamsConfig {
    pub session_timeout: Duration,
    pub initial_delay: Duration,
    pub standby_replicas: usize,
    pub members_max: usize,
    pub required_tags: Vec<String>,
    pub heartbeat_interval_ms: i32,
    pub task_offset_interval_ms: i32,
    pub acceptable_recovery_lag: i64,
}

impl StreamsConfig {
    pub fn of(group: &str, view: &RootState) -> StreamsConfig {
        let own = view.configs(&ConfigResourceId::Group(group.to_owned()));
        let text = |name: &str| {
            let set = own.and_then(|own| own.get(name.trim_start_matches("group.")));
            set.map_or_else(|| limits::text(view, name), |value| value.trim())
        };
        let number = |name: &str| text(name).parse::<i64>().unwrap_or(0);
        let session_timeout_ms = number("group.streams.session.timeout.ms");
        StreamsConfig {
            session_timeout: Duration::from_millis(session_timeout_ms as u64),
            initial_delay: Duration::from_millis(number("group.streams.initial.rebalance.delay.ms") as u64),
            standby_replicas: number("group.streams.num.standby.replicas") as usize,
            members_max: number("group.streams.max.size") as usize,
            required_tags: split_list(text("group.streams.rack.aware.assignment.tags")).map(str::to_owned).collect(),
            // The defaults of the cluster and the configs of the group change independently.
            heartbeat_interval_ms: match number("group.streams.heartbeat.interval.ms") {
                interval if interval < session_timeout_ms => interval as i32,
                _ => (session_timeout_ms / 3).max(1) as i32,
            },
            task_offset_interval_ms: number("group.streams.task.offset.interval.ms") as i32,
            acceptable_recovery_lag: number("group.streams.acceptable.recovery.lag"),
        }
    }
}
