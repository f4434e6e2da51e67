//! Dynamic configs: those that clients can change at runtime, for topics, brokers, groups and client metrics
//! subscriptions. There is a table per resource type, with Kafka's names, types, defaults (of 4.4), validation rules
//! and error messages. The cluster metadata stores configs as text. All code reads them through [`ConfigResolver`].
//!
//! - **In**: configs that a client wants to set; the configs in the cluster metadata.
//! - **Out**: whether they are valid; the effective value of a config and its source.
//! - **Never**: changes configs.
//! - **Limits**: 64 KiB of configs per resource.

pub mod broker;
mod cleanup_policy;
pub mod client_metrics;
mod connection_limits;
pub mod dead_letters;
pub mod group;
mod inactive;
pub mod limits;
pub mod loggers;
pub mod pattern;
mod read_only;
mod resolver;
pub mod schema_ids;
pub mod security;
mod share;
mod static_configs;
mod streams;
pub mod topic;
pub mod topic_class;
pub mod typed;
mod validator;

pub use cleanup_policy::CleanupPolicy;
pub use inactive::warn_of_inactive;
pub use resolver::ConfigResolver;
pub use share::{ShareDeliveryConfig, ShareOffsetReset};
pub use static_configs::StaticBrokerConfigs;
pub use streams::StreamsConfig;
pub use topic::{LATENCY, STORAGE_CLASS, TOPIC_CONFIGS};
pub use topic_class::TopicClass;
use validator::ConfigValidator;

use crate::metadata::Configs;

/// Limit for the total size of a resource's configs, including their names.
const CONFIGS_BYTES_MAX: usize = 64 * 1024;

/// A config that cannot be set, with Kafka's message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DynamicConfigError {
    /// Kafka's INVALID_CONFIG.
    #[error("{0}")]
    InvalidConfig(String),
    /// Kafka's INVALID_REQUEST.
    #[error("{0}")]
    InvalidRequest(String),
}

/// The type of a config. The codes are Kafka's (`DescribeConfigsResponse.ConfigType`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(i8)]
pub enum ConfigType {
    Unknown = 0,
    Boolean = 1,
    String = 2,
    Int = 3,
    Long = 5,
    Double = 6,
    List = 7,
}

/// The source of a config value. The codes are Kafka's (`DescribeConfigsResponse.ConfigSource`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(i8)]
pub enum ConfigSource {
    DynamicTopic = 1,
    DynamicBroker = 2,
    DynamicDefaultBroker = 3,
    StaticBroker = 4,
    Default = 5,
    DynamicClientMetrics = 7,
    DynamicGroup = 8,
}

/// The definition of a config.
#[derive(Debug)]
pub struct ConfigDef {
    pub name: &'static str,
    /// The broker config that supplies the default; empty if there is none.
    pub broker_name: &'static str,
    /// In Kafka this broker config has no default. The default comes from another broker config, whose unit is hours.
    pub no_broker_default: bool,
    pub kind: ConfigType,
    pub default: &'static str,
    validator: ConfigValidator,
    pub documentation: &'static str,
}

/// The definition of a config, for the tables.
const fn define(
    name: &'static str,
    broker_name: &'static str,
    kind: ConfigType,
    default: &'static str,
    validator: ConfigValidator,
    documentation: &'static str,
) -> ConfigDef {
    ConfigDef { name, broker_name, no_broker_default: false, kind, default, validator, documentation }
}

const fn without_broker_default(config: ConfigDef) -> ConfigDef {
    ConfigDef { no_broker_default: true, ..config }
}

impl ConfigDef {
    /// Finds a config in a table that is sorted by name.
    fn find(table: &'static [ConfigDef], name: &str) -> Option<&'static ConfigDef> {
        table.binary_search_by(|config| config.name.cmp(name)).ok().map(|index| &table[index])
    }

    /// # Errors
    /// [`DynamicConfigError::InvalidConfig`], with Kafka's message.
    fn validate(&self, value: &str) -> Result<(), DynamicConfigError> {
        self.validator.check(self.name, self.kind, value).map_err(|reason| {
            DynamicConfigError::InvalidConfig(format!(
                "Invalid value {} for configuration {}: {reason}",
                value.trim(),
                self.name
            ))
        })
    }
}

/// # Errors
/// [`DynamicConfigError::InvalidConfig`] if the configs of a resource are too large to store.
fn check_total_size(configs: &Configs) -> Result<(), DynamicConfigError> {
    if configs.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() <= CONFIGS_BYTES_MAX {
        return Ok(());
    }
    let message = format!("The configs of a resource take at most {CONFIGS_BYTES_MAX} bytes.");
    Err(DynamicConfigError::InvalidConfig(message))
}

/// Splits a list config at its commas. Empty elements are ignored.
pub fn split_list(value: &str) -> impl Iterator<Item = &str> {
    value.split(',').map(str::trim).filter(|part| !part.is_empty())
}
