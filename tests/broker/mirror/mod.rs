//! Mirrors of a scripted source, which has the logs and faults of Kafka, and of a second cluster.

mod acls;
mod commands;
mod configs;
mod deletions;
mod failures;
mod groups;
mod harness;
mod promotion;
mod races;
mod records;
mod restores;
mod scripted_source;
mod two_clusters;
