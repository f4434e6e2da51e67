//! Mirrors of a scripted source, which has the logs and faults of Kafka, and of a second cluster.

mod acls;
mod commands;
mod configs;
mod deletions;
mod failures;
mod groups;
mod harness;
mod lagging;
mod old_formats;
mod promotion;
mod races;
mod records;
mod restores;
mod scripted_source;
mod source_access;
mod two_clusters;
