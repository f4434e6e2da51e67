//! Configs of client metrics subscriptions (KIP-714).

use crate::dynamic_config::pattern::ClientPattern;
use crate::dynamic_config::validator::ConfigValidator::Any;
use crate::dynamic_config::{ConfigDef, ConfigType, DynamicConfigError, check_total_size, define, split_list};
use crate::metadata::Configs;

pub const INTERVAL_MS_CONFIG: &str = "interval.ms";
pub const MATCH_CONFIG: &str = "match";
pub const METRICS_CONFIG: &str = "metrics";
pub const INTERVAL_MS_DEFAULT: i32 = 300_000;
const INTERVAL_MS_MIN: i32 = 100;
const INTERVAL_MS_MAX: i32 = 3_600_000;

/// The client properties that a match pattern can select.
pub const SELECTORS: [&str; 6] = [
    "client_id",
    "client_instance_id",
    "client_software_name",
    "client_software_version",
    "client_source_address",
    "client_source_port",
];

pub static CLIENT_METRICS_CONFIGS: [ConfigDef; 3] = [
    define(INTERVAL_MS_CONFIG, "", ConfigType::Int, "300000", Any, "Interval between two pushes."),
    define(MATCH_CONFIG, "", ConfigType::List, "", Any, "Selects clients, for example `client_software_name=name`."),
    define(METRICS_CONFIG, "", ConfigType::List, "", Any, "Prefixes of the metric names; `*` for all metrics."),
];

impl ConfigDef {
    pub fn of_client_metrics(name: &str) -> Option<&'static ConfigDef> {
        ConfigDef::find(&CLIENT_METRICS_CONFIGS, name)
    }
}

/// Validates the configs of a subscription.
///
/// # Errors
/// The first invalid config, with Kafka's message and error code.
pub fn validate(configs: &Configs) -> Result<(), DynamicConfigError> {
    for (name, value) in configs {
        let unknown = || DynamicConfigError::InvalidRequest(format!("Unknown client metrics configuration: {name}"));
        ConfigDef::of_client_metrics(name).ok_or_else(unknown)?.validate(value)?;
    }
    check_total_size(configs)?;
    let interval = configs.get(INTERVAL_MS_CONFIG).and_then(|value| value.trim().parse::<i32>().ok());
    if let Some(interval) = interval
        && !(INTERVAL_MS_MIN..=INTERVAL_MS_MAX).contains(&interval)
    {
        return Err(DynamicConfigError::InvalidRequest(format!(
            "Invalid value {interval} for interval.ms, interval must be between 100 and 3600000 (1 hour)"
        )));
    }
    match_patterns(configs).try_for_each(|pattern| pattern.map(drop))
}

/// The parsed `match` config: (client property, pattern).
pub fn match_patterns(configs: &Configs) -> impl Iterator<Item = Result<(&str, &str), DynamicConfigError>> {
    split_list(configs.get(MATCH_CONFIG).map_or("", String::as_str)).map(|pattern| {
        let parts = pattern.split_once('=').map(|(selector, value)| (selector.trim(), value.trim()));
        let is_valid = |(selector, value): &(&str, &str)| {
            SELECTORS.contains(selector)
                && !value.is_empty()
                && !value.contains('=')
                && ClientPattern::parse(value).is_some_and(|pattern| !pattern.is_too_large())
        };
        let illegal = || DynamicConfigError::InvalidConfig(format!("Illegal client matching pattern: {pattern}"));
        parts.filter(is_valid).ok_or_else(illegal)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(name: &str, value: &str) -> Result<(), DynamicConfigError> {
        validate(&Configs::from([(name.to_owned(), value.to_owned())]))
    }

    #[test]
    fn invalid_configs_have_kafkas_error_codes() {
        let is_invalid_config =
            |name, value| matches!(check(name, value).unwrap_err(), DynamicConfigError::InvalidConfig(_));
        assert!(!is_invalid_config(INTERVAL_MS_CONFIG, "99"));
        assert!(is_invalid_config(INTERVAL_MS_CONFIG, "x"));
        assert!(!is_invalid_config("no.such", "1"));
        for bad in ["x=y", "client_id", "client_id=", "client_id=a=b", "client_id=(a", "client_id=(a{1000}){1000}"] {
            assert!(is_invalid_config(MATCH_CONFIG, bad), "{bad}");
        }
        for (name, bad) in [(METRICS_CONFIG, "none,"), (METRICS_CONFIG, "a,,b"), (MATCH_CONFIG, "client_id=a,")] {
            assert!(is_invalid_config(name, bad), "{bad}");
        }
        assert!(check(METRICS_CONFIG, "").is_ok());
        assert!(check(MATCH_CONFIG, "client_software_name=apache-kafka-java,client_software_version=3.9.*").is_ok());
        assert!(check(METRICS_CONFIG, "org.apache.kafka.producer.,org.apache.kafka.consumer.").is_ok());
    }
}
