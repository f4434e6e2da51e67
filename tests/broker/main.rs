//! Tests that start brokers in this process and send them requests over sockets, as Kafka clients and as other brokers.
//!
//! ```text
//! $ cargo test --test broker                       all
//! $ cargo test --test broker transactions::        one module
//! ```

mod api_versions;
mod authorization;
mod brokers_without_replica;
mod bucket_ownership;
mod classic_groups;
mod configs;
mod connections;
mod consumer_groups;
mod controller;
mod credentials;
mod damaged_objects;
mod delegation_tokens;
mod delete_records;
mod erasure;
mod fetch_sessions;
mod garbage_collection;
mod inactive_configs;
mod internal_tls;
mod joining;
mod lifecycle;
mod lifecycle_races;
mod log_cleaning;
mod metrics;
mod probes;
mod produce_and_fetch;
mod producer_expiry;
mod producer_ids;
mod quotas;
mod races;
mod read_committed;
mod reassignments;
mod restore;
mod schema_registry;
mod share_delivery;
mod share_group_ids;
mod share_group_offsets;
mod share_groups;
mod shutdown;
mod status_commands;
mod storage_classes;
mod strict_topics;
mod support;
mod tls;
mod tokens;
mod topics;
mod transaction_order;
mod transactional_offsets;
mod transactions;
mod undelete;
mod zone_cache;
