//! Parsers for the values of the flags of commands.

use std::path::PathBuf;

use chrono::{DateTime, NaiveDate, NaiveDateTime, NaiveTime};
use clap::builder::{PathBufValueParser, TypedValueParser};

use super::{HostPort, PointInTime};
use crate::security::SaslMechanism;
use crate::types::{Timestamp, input};

/// An item of a list of brokers. A prefix such as `SSL://` is ignored, as in Kafka's clients. A parser of clap cannot
/// skip an item, so an empty one has an empty host.
pub(crate) fn broker_address(text: &str) -> Result<HostPort, String> {
    match input::trim(text) {
        "" => Ok(HostPort { host: String::new(), port: 0 }),
        text => text.split_once("://").map_or(text, |(_, address)| address).parse(),
    }
}

pub(crate) fn sasl_mechanism(text: &str) -> Result<SaslMechanism, &'static str> {
    input::trim(text).to_ascii_uppercase().parse()
}

/// Rejects an empty name, which usually comes from a variable of the shell that is not set.
pub(super) fn name(text: &str) -> Result<String, &'static str> {
    Some(input::trim(text).to_owned()).filter(|name| !name.is_empty()).ok_or("must not be empty")
}

/// Trims the path, unless a file has exactly this name.
pub(super) fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().map(|path| match path.to_str() {
        Some(text) if !path.exists() => input::trim(text).into(),
        _ => path,
    })
}

pub(super) fn key_and_value(text: &str) -> Result<(String, String), &'static str> {
    let pair = text.split_once('=').and_then(|(key, value)| Some((name(key).ok()?, input::trim(value).to_owned())));
    pair.ok_or("expected KEY=VALUE")
}

pub(super) fn point_in_time(text: &str) -> Result<PointInTime, &'static str> {
    let text = input::trim(text);
    if let Some(timestamp) = timestamp(text).filter(|timestamp| *timestamp >= 0) {
        return Ok(PointInTime::At(timestamp));
    }
    if text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M") {
        return Err("the unit M is ambiguous: write min or months");
    }
    humantime::parse_duration(&text.to_ascii_lowercase()).map(PointInTime::BeforeNow).map_err(|_| {
        "expected a time (2026-03-01T08:00:00Z, 2026-03-01T10:00+02:00), a date in UTC (2026-03-01), \
         milliseconds since 1970 (13 digits) or a duration (90min)"
    })
}

fn timestamp(text: &str) -> Option<Timestamp> {
    // Numbers of other lengths are more likely seconds, microseconds or offsets.
    if let Ok(milliseconds) = text.parse() {
        return (text.len() == 13).then_some(milliseconds);
    }
    let text = text.to_ascii_uppercase().replacen(' ', "T", 1);
    let time = ["%FT%T%.f", "%FT%R"].iter().find_map(|format| {
        let with_offset = DateTime::parse_from_str(&text, &format!("{format}%#z")).map(|time| time.naive_utc());
        with_offset.or_else(|_| NaiveDateTime::parse_from_str(&text, format)).ok()
    });
    let midnight = || Some(NaiveDate::parse_from_str(&text, "%F").ok()?.and_time(NaiveTime::MIN));
    Some(time.or_else(midnight)?.and_utc().timestamp_millis())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_forms_of_a_time_give_the_same_timestamp() {
        for text in [
            "2026-03-01",
            " 1772323200000\r\n",
            "2026-03-01t00:00:00z",
            "2026-03-01 00:00",
            "2026-03-01T00:00:00.000",
            "2026-03-01T02:00+02:00",
            "2026-03-01T02:00:00.000+02",
            "2026-03-01 05:30:00 +0530",
            "2026-02-28T22:00:00.000-02:00",
        ] {
            assert_eq!(point_in_time(text), Ok(PointInTime::At(1_772_323_200_000)), "{text}");
        }
    }

    #[test]
    fn ambiguous_and_impossible_times_are_rejected() {
        for text in ["30M", "1h 30 M", "1772323200", "1772323200000000", "26-03-01", "2026-02-30", "01/03/2026", ""] {
            assert!(point_in_time(text).is_err(), "{text}");
        }
        assert_eq!(point_in_time("2H").unwrap(), point_in_time("120Min").unwrap());
    }
}
