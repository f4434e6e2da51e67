//! The effective configs of a share group (KIP-932).

use std::time::Duration;

use crate::dynamic_config::ConfigResolver;
use crate::metadata::{ConfigResourceId, Configs, RootState};

/// The effective configs for delivering records to a share group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShareDeliveryConfig {
    /// The start offset in a partition that the group has not read yet (`share.auto.offset.reset`).
    pub offset_reset: ShareOffsetReset,
    /// Deliver records of transactions only after their commit, not immediately (`share.isolation.level`).
    pub read_committed: bool,
    /// How long a member can hold a record (`share.record.lock.duration.ms`).
    pub lock_duration: Duration,
    /// Members can extend the lock (`share.renew.acknowledge.enable`).
    pub renew_enabled: bool,
    /// Deliveries per record (`share.delivery.count.limit`).
    pub delivery_count_max: u16,
    /// Records per partition that are being delivered (`share.partition.max.record.locks`).
    pub record_locks_max: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShareOffsetReset {
    Earliest,
    Latest,
    /// The first record that is not older than this duration.
    ByDuration(Duration),
}

impl ShareDeliveryConfig {
    /// Resolves the configs of a group, which may override some of them.
    pub fn of(group: &str, view: &RootState, resolver: ConfigResolver) -> ShareDeliveryConfig {
        let none = Configs::new();
        let own = view.configs(&ConfigResourceId::Group(group.to_owned())).unwrap_or(&none);
        let text = |name: &str| resolver.group_value(own, name).trim();
        let number = |name: &str| text(name).parse::<u64>().expect("validated when it was set");
        ShareDeliveryConfig {
            offset_reset: ShareOffsetReset::parse(text("share.auto.offset.reset")).expect("validated when it was set"),
            read_committed: text("share.isolation.level") == "read_committed",
            lock_duration: Duration::from_millis(number("share.record.lock.duration.ms")),
            renew_enabled: text("share.renew.acknowledge.enable").eq_ignore_ascii_case("true"),
            delivery_count_max: number("share.delivery.count.limit") as u16,
            record_locks_max: number("share.partition.max.record.locks") as usize,
        }
    }
}

impl ShareOffsetReset {
    /// Parses `earliest`, `latest` or `by_duration:` with an ISO 8601 duration such as `P1DT2H3M4.5S`: days, then after
    /// `T` hours, minutes and seconds, each at most once.
    pub(super) fn parse(value: &str) -> Option<ShareOffsetReset> {
        let value = value.trim().to_ascii_lowercase();
        match value.as_str() {
            "earliest" => return Some(ShareOffsetReset::Earliest),
            "latest" => return Some(ShareOffsetReset::Latest),
            _ => {}
        }
        let duration = value.strip_prefix("by_duration:")?.strip_prefix('p')?;
        let (days, time) = duration.split_once('t').map_or((duration, None), |(days, time)| (days, Some(time)));
        if time.is_some_and(str::is_empty) || (days.is_empty() && time.is_none()) {
            return None;
        }
        let days = sum(days, &[('d', 86_400)])?;
        let time = sum(time.unwrap_or(""), &[('h', 3600), ('m', 60), ('s', 1)])?;
        days.checked_add(time).map(ShareOffsetReset::ByDuration)
    }
}

/// The sum of numbers with units. `units` are (unit, seconds) in the required order. Only seconds can have a fraction.
fn sum(mut text: &str, units: &[(char, u64)]) -> Option<Duration> {
    let mut units = units.iter();
    let mut total = Duration::ZERO;
    while !text.is_empty() {
        let (number, rest) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.')?);
        let unit = rest.chars().next()?;
        let (_, seconds) = units.find(|(name, _)| *name == unit)?;
        let part = match unit {
            's' => Duration::try_from_secs_f64(number.parse().ok()?).ok()?,
            _ => Duration::from_secs(number.parse::<u64>().ok()?.checked_mul(*seconds)?),
        };
        total = total.checked_add(part)?;
        text = &rest[unit.len_utf8()..];
    }
    Some(total)
}

#[cfg(test)]
mod tests {
    use milepost_types::BrokerId;

    use super::*;
    use crate::dynamic_config::StaticBrokerConfigs;
    use crate::metadata::RootEntry;

    #[test]
    fn offset_resets_are_parsed_like_in_kafka() {
        let duration =
            |seconds, millis: u32| Some(ShareOffsetReset::ByDuration(Duration::new(seconds, millis * 1_000_000)));
        let good = [
            ("earliest", Some(ShareOffsetReset::Earliest)),
            ("LATEST", Some(ShareOffsetReset::Latest)),
            ("by_duration:PT1H", duration(3600, 0)),
            ("by_duration:P2DT3M4.5S", duration(2 * 86_400 + 184, 500)),
            ("by_duration:P1D", duration(86_400, 0)),
        ];
        let bad = ["none", "by_duration:", "by_duration:P", "by_duration:PT", "by_duration:1H", "by_duration:PT1M1H"];
        let more = ["by_duration:PTH", "by_duration:P1H", "by_duration:PT1", "by_duration:P99999999999999999999D"];
        for (value, expected) in good.into_iter().chain(bad.into_iter().chain(more).map(|value| (value, None))) {
            assert_eq!(ShareOffsetReset::parse(value), expected, "{value}");
        }
    }

    #[test]
    fn group_configs_override_broker_configs() {
        let defaults = StaticBrokerConfigs::new([("group.share.record.lock.duration.ms", "20000".to_owned())]);
        let mut view = RootState::default();
        let own = [("share.auto.offset.reset", "earliest"), ("share.isolation.level", "read_committed")];
        let after = own.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        view.apply(RootEntry::AlterConfigs {
            resource: ConfigResourceId::Group("g".into()),
            before: Configs::new(),
            after,
        });
        let resolver = defaults.resolver(&view, BrokerId(1));
        let others = ShareDeliveryConfig {
            offset_reset: ShareOffsetReset::Latest,
            read_committed: false,
            lock_duration: Duration::from_secs(20),
            renew_enabled: true,
            delivery_count_max: 5,
            record_locks_max: 2000,
        };
        let of_g =
            ShareDeliveryConfig { offset_reset: ShareOffsetReset::Earliest, read_committed: true, ..others.clone() };
        assert_eq!(ShareDeliveryConfig::of("g", &view, resolver), of_g);
        assert_eq!(ShareDeliveryConfig::of("h", &view, resolver), others);
    }
}
