//! Commands other than `serve`. They print the state of a running cluster, of the object store or of a log file.
//! They use requests of Kafka's protocol, so that ACLs apply. The internal port is only read: by `audit`, and by reports
//! with a certificate for it. `certificate` creates files.

pub mod acls;
mod any_broker;
pub mod args;
mod argument_checks;
pub mod audit;
pub(crate) mod broker_configs;
pub mod brokers;
pub mod certificate;
pub mod cluster;
mod command;
pub mod config;
pub mod config_wait;
pub mod cost;
pub(crate) mod delete_group;
pub mod diagnosis;
pub mod drain;
pub mod finalize_upgrade;
#[cfg(test)]
mod golden_test;
pub mod groups;
pub mod health;
pub mod inspect;
pub mod json_record;
pub(crate) mod kafka_client;
pub mod kafka_settings;
mod limited_producers;
mod man_page;
pub mod mirror;
mod partitions;
pub mod quotas;
pub mod read;
pub mod repair;
mod replication_factor;
mod report_client;
mod reset_offsets;
pub mod restore;
mod share_offsets;
pub mod table;
mod topic_changes;
pub mod topic_names;
pub mod topics;
pub mod transactions;
pub(crate) mod trim;
mod undated;
pub(crate) mod undo;
pub mod users;
pub mod write;

pub use argument_checks::check_arguments;
pub use command::{Cli, CliCommand};
