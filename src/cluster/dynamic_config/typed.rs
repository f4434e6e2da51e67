//! Translates configs as people type them in commands to Kafka's forms, the only ones that brokers accept. Unknown
//! configs stay as they are, because the brokers may have a later release.

use milepost_base::config::ByteSize;
use milepost_base::config::command_values::{byte_rate, duration};
use milepost_types::input;

use crate::dynamic_config::validator::ConfigValidator::{EachOf, OneOf};
use crate::dynamic_config::{ConfigDef, ConfigType, broker, topic};

#[derive(Clone, Copy)]
pub enum ConfigsOf {
    Topic,
    Broker,
}

impl ConfigsOf {
    /// Each text may be a list.
    pub fn names(self, typed: &[String]) -> Vec<String> {
        typed.iter().flat_map(|list| list.split(',')).map(|name| self.name(name)).collect()
    }

    /// As [`ConfigsOf::names`]. Brokers delete a config that cannot be set without an error.
    pub fn deletions(self, typed: &[String], mut warn: impl FnMut(String)) -> Vec<String> {
        let names = self.names(typed);
        for name in &names {
            match self.other_name(name) {
                Some((other, _)) => warn(format!("{name:?} cannot be changed: write {other}")),
                None if self.find(name).is_none() => warn(format!("{name:?} is not a known config")),
                None => {}
            }
        }
        names
    }

    /// # Errors
    /// The message shows a correct form.
    pub fn values(
        self,
        typed: &[(String, String)],
        mut warn: impl FnMut(String),
    ) -> Result<Vec<(String, String)>, String> {
        let mut configs: Vec<_> = typed.iter().flat_map(|(name, value)| self.split(name, value)).collect();
        for (name, value) in &mut configs {
            if let Some((other, unit)) = self.other_name(name) {
                let unit = if value.parse::<u64>().is_ok() { unit } else { "" };
                return Err(format!("{name} cannot be set here: write {other}={}{unit}", value.escape_debug()));
            }
            let Some(config) = self.find(name) else { continue };
            let shown = format!("{name}={}", value.escape_debug());
            *value = translate(config, value).map_err(|reason| format!("{shown}: {reason}"))?;
            if let Some(reason) = mistake(config, value) {
                warn(format!("{shown} {reason}"));
            }
        }
        Ok(configs)
    }

    fn find(self, name: &str) -> Option<&'static ConfigDef> {
        match self {
            ConfigsOf::Topic => ConfigDef::of_topic(name),
            ConfigsOf::Broker => broker::find(name).filter(|_| !name.is_empty()).map(|(config, _)| config),
        }
    }

    fn name(self, typed: &str) -> String {
        let name = input::trim(typed).to_ascii_lowercase().replace(['_', '-'], ".");
        if self.find(&name).is_some() { name } else { input::trim(typed).to_owned() }
    }

    /// `a=1,b=2`, as for `kafka-configs`. Other commas are a part of the value.
    fn split(self, name: &str, value: &str) -> Vec<(String, String)> {
        let mut configs = Vec::new();
        let mut parts = value.split(',');
        let mut current = (self.name(name), parts.next().unwrap_or_default().to_owned());
        for part in parts {
            let next = part.split_once('=').map(|(name, value)| (self.name(name), value.to_owned()));
            match next.filter(|(name, _)| self.find(name).is_some()) {
                Some(next) => configs.push(std::mem::replace(&mut current, next)),
                None => current.1.extend([",", part]),
            }
        }
        configs.push(current);
        configs
    }

    /// For a name with another unit, or of the other kind of resource: the name to use, and the unit of the value.
    fn other_name(self, name: &str) -> Option<(&'static str, &'static str)> {
        let units = [(".days", "d"), (".hours", "h"), (".minutes", "min"), (".seconds", "s")];
        let in_ms = units.into_iter().find_map(|(end, unit)| Some((format!("{}.ms", name.strip_suffix(end)?), unit)));
        let (meant, unit) = in_ms.unwrap_or((name.to_owned(), ""));
        let mut inherited = topic::TOPIC_CONFIGS.iter().filter(|config| !config.broker_name.is_empty());
        let config = inherited.find(|config| config.name == meant || config.broker_name == meant)?;
        let other = match self {
            ConfigsOf::Topic => config.name,
            ConfigsOf::Broker => config.broker_name,
        };
        (other != name).then_some((other, unit))
    }
}

fn translate(config: &ConfigDef, value: &str) -> Result<String, String> {
    let value = input::trim(value);
    let keyword = |known: &[&str], text: &str| {
        known.iter().copied().find(|keyword| input::is_keyword(text, keyword)).unwrap_or(text).to_owned()
    };
    let list = value.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(value);
    Ok(match (config.kind, config.validator) {
        (_, OneOf(known)) => keyword(known, value),
        _ if config.validate(value).is_ok() => value.to_owned(),
        (_, EachOf(known)) => list.split(',').map(|item| keyword(known, item)).collect::<Vec<_>>().join(","),
        (ConfigType::Int | ConfigType::Long | ConfigType::Double, _) if value.parse::<i64>().is_err() => {
            without_unit(config.name, value)?
        }
        _ => list.to_owned(),
    })
}

fn without_unit(name: &str, value: &str) -> Result<String, String> {
    // Months that are taken for minutes would delete records.
    if is_retention(name) && value.strip_suffix('m').is_some_and(|rest| !rest.contains(['h', 'd', 'H', 'D'])) {
        return Err("the unit m is ambiguous: write min or months".to_owned());
    }
    Ok(if name.ends_with(".ms") {
        let whole = duration(value)?.filter(|duration| duration.subsec_nanos().is_multiple_of(1_000_000));
        whole.ok_or("expected whole milliseconds, or a duration such as 90min or 7d")?.as_millis().to_string()
    } else if name.ends_with(".bytes.per.second") || name.ends_with(".throttled.rate") {
        byte_rate(value)?.0.to_string()
    } else if name.ends_with(".bytes") || name.ends_with(".buffer.size") {
        value.parse::<ByteSize>()?.0.to_string()
    } else {
        value.to_owned()
    })
}

fn is_retention(name: &str) -> bool {
    ["retention.ms", "window.ms", "compaction.lag.ms"].iter().any(|end| name.ends_with(end))
}

fn mistake(config: &ConfigDef, value: &str) -> Option<&'static str> {
    if config.is_inactive() {
        return (value != config.default).then_some("has no effect in Milepost");
    }
    let number = value.parse::<u64>().ok().filter(|number| *number > 0)?;
    let is_hours_in_seconds = number.is_multiple_of(3600) && !number.is_multiple_of(10_000);
    if is_retention(config.name) && (number < 1000 || is_hours_in_seconds) {
        Some("is in milliseconds; larger units are s, min, h and d")
    } else {
        (config.name.ends_with(".bytes") && number < 1000).then_some("is in bytes; larger units are KiB, MiB and GiB")
    }
}

#[cfg(test)]
mod tests {
    use super::ConfigsOf::{Broker, Topic};
    use super::*;

    /// The configs or the error, and then the warnings.
    fn translated(kind: ConfigsOf, typed: &str) -> String {
        let (name, value) = typed.split_once('=').unwrap();
        let mut warnings = Vec::new();
        let lines = match kind.values(&[(name.to_owned(), value.to_owned())], |warning| warnings.push(warning)) {
            Ok(configs) => configs.iter().map(|(name, value)| format!("{name}={value}")).collect(),
            Err(reason) => vec![reason],
        };
        [lines, warnings].concat().join(" ")
    }

    #[test]
    fn units_letter_case_and_lists_get_the_forms_of_kafka() {
        for (typed, expected) in [
            ("retention.ms=7d", "retention.ms=604800000"),
            ("Retention_MS=1.5\u{a0}H", "retention.ms=5400000"),
            ("retention.ms=1h 30m", "retention.ms=5400000"),
            ("retention.bytes=1.5 KiB", "retention.bytes=1536"),
            ("milepost.storage.class=Regional", "milepost.storage.class=regional"),
            ("message.timestamp.type=logappendtime", "message.timestamp.type=LogAppendTime"),
            ("cleanup.policy=[Compact,delete],retention.ms=-1", "cleanup.policy=compact,delete retention.ms=-1"),
            ("cleanup.policy=compact, delete", "cleanup.policy=compact, delete"),
            ("Later_Config=7d,a=b", "Later_Config=7d,a=b"),
        ] {
            assert_eq!(translated(Topic, typed), expected);
        }
    }

    #[test]
    fn every_default_stays_and_every_time_and_size_takes_a_unit() {
        for config in topic::TOPIC_CONFIGS.iter().chain(broker::all().map(|(_, config, _)| config)) {
            assert_eq!(translate(config, config.default).as_deref(), Ok(config.default));
            for (word, typed) in [("ms", "2s"), ("bytes", "2kB")] {
                if config.name.split('.').any(|part| part == word) {
                    assert_eq!(translate(config, typed).as_deref(), Ok("2000"), "{}", config.name);
                }
            }
        }
    }

    #[test]
    fn a_mistake_gets_the_correct_form() {
        for (kind, typed, expected) in [
            (Broker, "log.retention.hours=24", "write log.retention.ms=24h"),
            (Broker, "retention.ms=1d", "write log.retention.ms=1d"),
            (Topic, "log.retention.minutes=5", "write retention.ms=5min"),
            (Topic, "retention.ms=6M", "min or months"),
            (Broker, "log.retention.ms=6m", "min or months"),
            (Topic, "retention.bytes=500.000", "expected a size"),
            (Topic, "retention.bytes=10b", "is in bytes"),
            (Topic, "retention.ms=7us", "whole milliseconds"),
            (Topic, "retention.ms=1,5d", "such as 90min"),
            (Topic, "retention.ms=86400", "is in milliseconds"),
            (Topic, "retention.bytes=10", "is in bytes"),
            (Topic, "segment.ms=1h", "no effect"),
        ] {
            let text = translated(kind, typed);
            assert!(text.contains(expected), "{typed}: {text}");
        }
    }
}
