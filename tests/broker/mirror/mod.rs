//! Mirrors of a scripted source, which has the logs and faults of Kafka, and of a second cluster.

mod failures;
mod harness;
mod promotion;
mod races;
mod records;
mod restores;
mod scripted_source;
mod two_clusters;
