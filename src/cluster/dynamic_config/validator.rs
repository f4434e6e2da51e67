use crate::dynamic_config::{ConfigType, ShareOffsetReset, connection_limits, split_list};

/// Checks the values of a config, in addition to its type.
#[derive(Debug, Clone, Copy)]
pub(super) enum ConfigValidator {
    Any,
    AtLeast(i64),
    Between(i64, i64),
    /// A range, or one value outside of it.
    BetweenOr(i64, i64, i64),
    Ratio,
    OneOf(&'static [&'static str]),
    EachOf(&'static [&'static str]),
    /// A list of `partition:broker` pairs, or `*`.
    ThrottledReplicas,
    /// `earliest`, `latest`, or `by_duration:` with an ISO 8601 duration.
    ShareOffsetReset,
    /// A list of `address:count` pairs.
    ConnectionsByAddress,
}

impl ConfigValidator {
    /// # Errors
    /// Kafka's message for the invalid value.
    pub fn check(self, name: &str, kind: ConfigType, value: &str) -> Result<(), String> {
        let value = value.trim();
        match kind {
            ConfigType::Boolean if !matches!(value.to_ascii_lowercase().as_str(), "true" | "false") => {
                return Err("Expected value to be either true or false".into());
            }
            ConfigType::Int if value.parse::<i32>().is_err() => return Err("Not a number of type INT".into()),
            ConfigType::Long if value.parse::<i64>().is_err() => return Err("Not a number of type LONG".into()),
            ConfigType::Double if value.parse::<f64>().is_err() => return Err("Not a number of type DOUBLE".into()),
            // An empty list is valid, an empty element is not.
            ConfigType::List if !value.is_empty() && value.split(',').any(|part| part.trim().is_empty()) => {
                return Err("values must not be empty".into());
            }
            _ => {}
        }
        let number: f64 = value.parse().unwrap_or(0.0);
        let whole: i64 = value.parse().unwrap_or(0);
        let within = |low: i64, high: i64| match whole {
            _ if whole < low => Err(format!("Value must be at least {low}")),
            _ if whole > high => Err(format!("Value must be no more than {high}")),
            _ => Ok(()),
        };
        let one_of = |allowed: &[&str], value: &str| {
            if allowed.contains(&value) {
                Ok(())
            } else {
                Err(format!("String must be one of: {}", allowed.join(", ")))
            }
        };
        match self {
            ConfigValidator::Any => Ok(()),
            ConfigValidator::AtLeast(low) => within(low, i64::MAX),
            ConfigValidator::Between(low, high) => within(low, high),
            ConfigValidator::BetweenOr(low, high, or) if whole == or || (low..=high).contains(&whole) => Ok(()),
            ConfigValidator::BetweenOr(low, high, or) => {
                Err(format!("Value must be between {low} and {high} or equal to {or}"))
            }
            ConfigValidator::Ratio if number > 1.0 => Err("Value must be no more than 1".into()),
            // This also rejects NaN.
            ConfigValidator::Ratio if !(0.0..=1.0).contains(&number) => Err("Value must be at least 0".into()),
            ConfigValidator::Ratio => Ok(()),
            ConfigValidator::OneOf(allowed) => one_of(allowed, value),
            ConfigValidator::EachOf(allowed) => split_list(value).try_for_each(|part| one_of(allowed, part)),
            ConfigValidator::ThrottledReplicas if is_replicas(value) => Ok(()),
            ConfigValidator::ThrottledReplicas => Err(format!(
                "{name} must be the literal '*' or a list of replicas in the following format: \
                 [partitionId]:[brokerId],[partitionId]:[brokerId],..."
            )),
            ConfigValidator::ShareOffsetReset if ShareOffsetReset::parse(value).is_some() => Ok(()),
            ConfigValidator::ShareOffsetReset => Err(format!(
                "Invalid value `{value}` for configuration {name}. The value must be either 'earliest', 'latest' or of \
                 the format 'by_duration:<PnDTnHnMn.nS>'."
            )),
            ConfigValidator::ConnectionsByAddress => connection_limits::parse_overrides(value).map(drop),
        }
    }
}

fn is_replicas(value: &str) -> bool {
    let is_pair = |pair: &str| {
        pair.split_once(':').is_some_and(|(partition, broker)| {
            [partition, broker].iter().all(|part| !part.is_empty() && part.bytes().all(|b| b.is_ascii_digit()))
        })
    };
    value == "*" || split_list(value).all(is_pair)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_values_have_kafkas_messages() {
        let invalid = [
            (ConfigValidator::AtLeast(-1), ConfigType::Long, "-2", "Value must be at least -1"),
            (ConfigValidator::AtLeast(-1), ConfigType::Long, "x", "Not a number of type LONG"),
            (ConfigValidator::AtLeast(0), ConfigType::Int, "9999999999", "Not a number of type INT"),
            (
                ConfigValidator::BetweenOr(1, 9, -1),
                ConfigType::Int,
                "0",
                "Value must be between 1 and 9 or equal to -1",
            ),
            (ConfigValidator::Ratio, ConfigType::Double, "2", "Value must be no more than 1"),
            (ConfigValidator::Ratio, ConfigType::Double, "NaN", "Value must be at least 0"),
            (ConfigValidator::Any, ConfigType::Boolean, "yes", "Expected value to be either true or false"),
            (ConfigValidator::OneOf(&["a", "b"]), ConfigType::String, "c", "String must be one of: a, b"),
            (ConfigValidator::EachOf(&["a", "b"]), ConfigType::List, "a,c", "String must be one of: a, b"),
            (ConfigValidator::EachOf(&["a", "b"]), ConfigType::List, "a,", "values must not be empty"),
            (ConfigValidator::Any, ConfigType::List, ", a", "values must not be empty"),
            (ConfigValidator::Any, ConfigType::List, "a, ,b", "values must not be empty"),
        ];
        for (validator, kind, value, message) in invalid {
            assert_eq!(validator.check("name", kind, value), Err(message.to_owned()));
        }
        assert!(
            ConfigValidator::ThrottledReplicas
                .check("name", ConfigType::List, "abc")
                .is_err_and(|message| message.starts_with("name must be the"))
        );
    }
}
