//! Commands other than `serve`. They print the state of a running cluster, of the object store or of a log file.
//! They use requests of Kafka's protocol, so that ACLs apply. The internal port is only read: by `audit`, and by reports
//! with a certificate for it. `certificate` creates files.

pub(crate) mod acls;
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
pub(crate) mod config_wait;
pub mod cost;
pub(crate) mod delete_group;
pub(crate) mod diagnosis;
pub mod drain;
pub mod finalize_upgrade;
#[cfg(test)]
mod golden_test;
pub mod groups;
pub mod health;
pub mod inspect;
pub(crate) mod json_record;
pub(crate) mod kafka_client;
pub(crate) mod kafka_settings;
mod limited_producers;
mod man_page;
pub(crate) mod mirror;
mod partitions;
pub(crate) mod quotas;
pub(crate) mod read;
pub mod repair;
mod replication_factor;
mod report_client;
mod reset_offsets;
pub(crate) mod restore;
mod share_offsets;
pub(crate) mod table;
mod topic_changes;
pub(crate) mod topic_names;
pub mod topics;
pub(crate) mod transactions;
pub(crate) mod trim;
mod undated;
pub(crate) mod undo;
pub(crate) mod users;
pub(crate) mod write;

pub(crate) use argument_checks::check_arguments;
pub use command::{Cli, CliCommand};
