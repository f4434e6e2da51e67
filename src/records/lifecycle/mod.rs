//! The lifecycle of stored records: retention, object compaction, log cleaning, erasure, and garbage collection of objects.
//!
//! - **In**: applied shard states, topic configs, listings of the object store.
//! - **Out**: new log start offsets; compacted objects that replace the pointers into many small ones; deleted objects.
//! - **Promises**: only objects below the settled watermarks are touched, so no commit can reference a deleted object. An
//!   object is deleted only if no shard has referenced it in two garbage collection cycles, and this state of the
//!   cluster owns the bucket.
//! - **Never**: removes a record that retention or the cleanup policy keeps; delays a producer or a reader at the end of
//!   a partition.
//! - **Limits**: [`RETENTION_PARTITIONS_MAX`](retention::PARTITIONS_MAX) partitions in one log entry.
//!
//! ```text
//! controller:    settled watermarks of all brokers ─▶ all shards
//!                references of all shards, listing ─▶ garbage collection ─▶ DELETE
//! shard leader:  retention ─▶ log start offsets
//!                object compaction: many small ranges ─▶ one object, written by any broker ─▶ extents
//!                log cleaning: extents ─▶ extents without outdated records
//!                erasure: objects with deleted and live records ─▶ objects with the live ones
//! ```

mod cleaned_extents;
mod cleaner;
mod cleaning_pass;
mod cleaning_planner;
mod compacted_object;
mod compaction_planner;
mod compactor;
mod cost_budget;
mod eraser;
mod erasure_plan;
mod extent_builder;
mod future_times;
mod garbage_collector;
#[cfg(test)]
mod golden_test;
mod job_runner;
mod job_wire;
mod last_cycle;
pub mod log_cleaner;
mod merge_planner;
mod metrics;
mod publisher;
mod rebuild;
mod referenced_objects;
mod repair;
mod restore_window;
mod retention;
mod retention_lookups;
mod running_jobs;
mod salvage;
#[cfg(test)]
mod scale_test;
mod settled_watermarks;
mod shard_compactor;
#[cfg(feature = "simulation")]
pub mod simulation;
mod skipped_offsets;
mod store_clock;
mod stored_times;
mod sweep;
mod topic_configs;
mod trim;
mod workers;

pub use cleaner::LogCleaner;
pub use compacted_object::LoadedInput;
pub use compacted_object::{assemble, load_inputs};
pub use compaction_planner::{CompactionInput, CompactionJob, PlannerInput, next_jobs};
pub use compactor::run_compaction;
pub use compactor::{Compactor, concurrent_jobs};
pub use cost_budget::CostBudget;
pub use garbage_collector::{GarbageCollector, handle_referenced_objects};
pub use job_runner::JobRunner;
pub use job_wire::{JobRequest, decode_extents};
pub use metrics::LifecycleMetrics;
pub use publisher::{ObjectPublisher, UnpublishedObjects, by_entry};
pub use rebuild::{KnownAborts, rebuild};
pub use repair::{Damage, RepairMode, Repairer, expire_damage_reports};
pub use repair::{RepairError, plan_repair};
pub use retention::RetentionPolicy;
pub use retention::apply_retention;
pub use retention_lookups::RetentionLookups;
pub use settled_watermarks::{advance_settled_watermarks, handle_settled_watermark};
pub use skipped_offsets::SkippedOffsets;
