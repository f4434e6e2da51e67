//! Parsers for the values of the flags of commands.

use std::str::FromStr;
use std::time::Duration;

use chrono::{DateTime, NaiveDate, NaiveDateTime, NaiveTime};
use milepost_types::{Timestamp, input};

use super::ByteSize;
use crate::runtime::now_ms;

const DAY_MS: i64 = 86_400_000;
/// A time of day that is less ahead may be that of today, from another clock.
const CLOCK_ERROR_MS: i64 = 600_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PointInTime {
    At(Timestamp),
    BeforeNow(Duration),
}

impl PointInTime {
    /// Never negative: negative timestamps have special meanings in ListOffsets.
    pub fn timestamp(self, now: Timestamp) -> Timestamp {
        match self {
            PointInTime::At(timestamp) => timestamp,
            PointInTime::BeforeNow(duration) => (now - i64::try_from(duration.as_millis()).unwrap_or(now)).max(0),
        }
    }
}

impl FromStr for PointInTime {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        point_in_time(text)
    }
}

/// The name without `User:`.
pub fn user(text: &str) -> Result<String, &'static str> {
    name(text.split_once(':').filter(|(kind, _)| input::is_keyword(kind, "User")).map_or(text, |(_, name)| name))
}

/// Rejects an empty name, which usually comes from a variable of the shell that is not set.
pub fn name(text: &str) -> Result<String, &'static str> {
    Some(input::trim(text).to_owned()).filter(|name| !name.is_empty()).ok_or("must not be empty")
}

pub fn key_and_value(text: &str) -> Result<(String, String), &'static str> {
    let pair = text.split_once('=').and_then(|(key, value)| Some((name(key).ok()?, input::trim(value).to_owned())));
    pair.ok_or("expected KEY=VALUE")
}

/// A size, with or without `/s`.
pub fn byte_rate(text: &str) -> Result<ByteSize, &'static str> {
    // These are usually bits.
    let has_bits = ["Kb/", "Mb/", "Gb/"].iter().any(|unit| text.contains(unit));
    let size = without_per_second(text).parse().ok().filter(|_| !has_bits);
    size.ok_or("expected bytes per second, such as 10MB or 10MiB/s")
}

pub fn without_per_second(text: &str) -> &str {
    let is_second = |unit: &str| ["s", "sec", "second"].iter().any(|known| input::is_keyword(unit, known));
    input::trim(text.split_once('/').filter(|(_, unit)| is_second(unit)).map_or(text, |(amount, _)| amount))
}

/// Whether a duration has the unit `M`, which may be meant as minutes or as months.
pub fn has_ambiguous_unit(text: &str) -> bool {
    text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M")
}

/// `None` if the text is no duration.
pub fn duration(text: &str) -> Result<Option<Duration>, &'static str> {
    if has_ambiguous_unit(text) {
        return Err("the unit M is ambiguous: write min or months");
    }
    Ok(humantime::parse_duration(&text.to_ascii_lowercase()).ok())
}

pub(crate) fn point_in_time(text: &str) -> Result<PointInTime, &'static str> {
    // The console has spaces that do not break.
    let text = input::trim(text).replace(char::is_whitespace, " ");
    let at = timestamp(&text).or_else(|| recent_time(&text, now_ms()));
    if let Some(timestamp) = at.filter(|timestamp| *timestamp >= 0) {
        return Ok(PointInTime::At(timestamp));
    }
    let before_now = text.strip_suffix(" ago").or(text.strip_prefix("now-")).or(text.strip_prefix('-'));
    duration(before_now.unwrap_or(&text))?.map(PointInTime::BeforeNow).ok_or(
        "expected a time (2026-03-01T08:00:00Z, 2026-03-01T10:00+02:00), a date in UTC (2026-03-01), \
         milliseconds since 1970 (13 digits), a duration (90min) or now",
    )
}

/// `now`, or a time of the last 24 hours as the console shows it: `07:04:10 UTC`.
fn recent_time(text: &str, now: Timestamp) -> Option<Timestamp> {
    if input::is_keyword(text, "now") {
        return Some(now);
    }
    let of_day = timestamp(&format!("1970-01-01 {}Z", text.to_ascii_uppercase().strip_suffix("UTC")?.trim_end()))?;
    let age = (now - of_day).rem_euclid(DAY_MS);
    (age < DAY_MS - CLOCK_ERROR_MS).then_some(now - age)
}

pub fn timestamp(text: &str) -> Option<Timestamp> {
    // Numbers of other lengths are more likely seconds, microseconds or offsets.
    if let Ok(milliseconds) = text.parse() {
        return (text.len() == 13).then_some(milliseconds);
    }
    // log4j has a comma before the milliseconds.
    let text = text.to_ascii_uppercase().replace(',', ".");
    let text = text.strip_suffix("UTC").or(text.strip_suffix("GMT")).unwrap_or(&text).trim_end().replacen(' ', "T", 1);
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
            "2026-03-01 00:00:00.000 UTC",
            "2026-03-01\u{a0}00:00:00\u{a0}utc",
            "2026-03-01 GMT",
            "2026-03-01 00:00:00,000",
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
    fn a_time_of_day_is_the_latest_one_that_has_passed() {
        let at = |text| recent_time(text, DAY_MS + 5000);
        assert_eq!(["Now", "00:00:04 UTC", "01:00 UTC"].map(at), [DAY_MS + 5000, DAY_MS + 4000, 3_600_000].map(Some));
        assert_eq!(["00:00:04", "UTC", "25:00 UTC", "00:00:06 UTC"].map(at), [None; 4]);
    }

    #[test]
    fn printed_durations_and_rates_are_accepted() {
        for text in ["1.5\u{a0}h", "1h 30m", "90\u{a0}min ago", "-90min", "now-90m"] {
            assert_eq!(point_in_time(text), Ok(PointInTime::BeforeNow(Duration::from_secs(5400))), "{text}");
        }
        for text in ["1500000", "1.5\u{a0}MB/s", "1500kb / Sec"] {
            assert_eq!(byte_rate(text), Ok(ByteSize(1_500_000)), "{text}");
        }
        for text in ["10Mb/s", "10Mbps", "10MB/min", "1,5MB/s", "/s"] {
            assert!(byte_rate(text).is_err(), "{text}");
        }
    }

    #[test]
    fn ambiguous_and_impossible_times_are_rejected() {
        for text in ["30M", "1h 30 M", "1772323200", "1772323200000000", "26-03-01", "2026-02-30", "01/03/2026", ""] {
            assert!(point_in_time(text).is_err(), "{text}");
        }
        assert_eq!(point_in_time("2H").unwrap(), point_in_time("120Min").unwrap());
    }

    #[test]
    fn times_are_in_utc_or_before_now_and_never_negative() {
        let at = |text: &str| text.parse::<PointInTime>().map(|time| time.timestamp(100_000)).ok();
        assert_eq!(at("1970-01-01T00:00:01.5Z"), Some(1500));
        assert_eq!([at("30s"), at("1h"), at("500000000000y")], [Some(70_000), Some(0), Some(0)]);
        assert_eq!([at("1500"), at("30M"), at("yesterday")], [None; 3]);
        assert_eq!([at("1970-01-01T02:00:00.001+02:00"), at("1969-12-31T22:00:00.001-02:00")], [Some(1); 2]);
    }
}
