//! The controller: decides on placement, voters and leaders, and carries out changes of topics. Its tasks run on the
//! broker that leads the root shard. The other brokers follow its decisions.
//!
//! - **In**: applied cluster metadata; which brokers acknowledge heartbeats.
//! - **Out**: root entries; voters and leaders of shards; creation and deletion of partitions in shards.
//! - **Promises**: a live topic has all its partitions in their shards. Unfinished work is continued after a change of
//!   leader, and a former leader cannot commit a decision.
//! - **Never**: accesses records.
//! - **Limits**: a step that takes longer than 10 s is cancelled and repeated later.
//!
//! ```text
//! controller:   root shard's leader ─▶ tasks ─▶ root entries ─▶ cluster metadata
//!               placement, serving_planner and voter_balancer decide (pure functions)
//! every broker: cluster metadata ─▶ reconcile ─▶ open replicas, voters, leaders
//! ```

mod election;
mod former_replicas;
mod leadership_timer;
pub mod placement;
mod reconcile;
mod replica_mover;
mod restored_shards;
mod serving_bands;
mod serving_planner;
mod shard_load;
mod share_groups;
mod tasks;
mod voter_balancer;
mod voter_count;
#[cfg(test)]
mod zones_test;

pub use election::{ElectionResult, elect_preferred_leader, handle_elect_leader, has_leader};
pub use former_replicas::remove_former_replicas;
pub use leadership_timer::run_while_leading;
pub use reconcile::{announce_ready, reconcile_shards, unreplaced_node, wait_for_replicas};
pub use restored_shards::place_restored_shards;
pub use shard_load::{PUT_SHARE_VALID, ServedBytes, assigned_put_share, measure_shard_loads};
pub use share_groups::handle_topic_share_groups;
pub use tasks::{create_missing_shards, run_controller};
pub use voter_balancer::can_drain_further;
pub use voter_count::resizing_moves;
