//! The settings of all running brokers, compared with each other.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use futures::future::join_all;
use milepost_base::config::{EffectiveSetting, SettingSource, is_per_broker};
use milepost_base::rpc;
use milepost_types::BrokerId;
use serde::{Deserialize, Serialize};

use crate::status::ClusterSnapshot;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsReport {
    /// The brokers that are compared.
    pub brokers: Vec<BrokerId>,
    /// Registered brokers that are down or did not respond.
    pub missing_brokers: Vec<BrokerId>,
    /// In the order of the reference.
    pub settings: Vec<SettingReport>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingReport {
    pub name: String,
    /// Brokers have different values, and this is not normal as for ids, addresses and paths. Sources do not count.
    pub differs: bool,
    /// A broker of another release may not have the setting, and is then in none of these.
    pub values: Vec<SettingValue>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingValue {
    /// Without secrets. `None` if the setting has no value.
    pub value: Option<String>,
    pub source: SettingSource,
    pub brokers: Vec<BrokerId>,
}

/// Requests the settings of the brokers that have responded to `snapshot`, in parallel.
pub async fn settings_report(snapshot: &ClusterSnapshot) -> SettingsReport {
    let responsive: Vec<_> = snapshot.statuses.keys().filter_map(|id| snapshot.root.broker(*id)).collect();
    let requests: Vec<_> =
        responsive.iter().map(|to| snapshot.client.call(to, rpc::BROKER_SETTINGS, Bytes::new())).collect();
    let responses = responsive.iter().zip(join_all(requests).await);
    let by_broker: BTreeMap<_, _> =
        responses.filter_map(|(broker, response)| Some((broker.id, response.ok()?))).collect();
    SettingsReport {
        brokers: by_broker.keys().copied().collect(),
        missing_brokers: snapshot
            .root
            .brokers()
            .map(|broker| broker.id)
            .filter(|id| !by_broker.contains_key(id))
            .collect(),
        settings: compare(by_broker),
    }
}

fn compare(by_broker: BTreeMap<BrokerId, Vec<EffectiveSetting>>) -> Vec<SettingReport> {
    let broker_count = by_broker.len();
    let mut reports: Vec<SettingReport> = Vec::new();
    let mut positions = HashMap::new();
    for (broker, settings) in by_broker {
        for EffectiveSetting { name, value, source } in settings {
            let position = *positions.entry(name.clone()).or_insert_with(|| {
                reports.push(SettingReport { name, differs: false, values: Vec::new() });
                reports.len() - 1
            });
            let values = &mut reports[position].values;
            match values.iter_mut().find(|known| known.value == value && known.source == source) {
                Some(known) => known.brokers.push(broker),
                None => values.push(SettingValue { value, source, brokers: vec![broker] }),
            }
        }
    }
    for SettingReport { name, differs, values } in &mut reports {
        let is_partial = values.iter().map(|own| own.brokers.len()).sum::<usize>() < broker_count;
        // The default of a setting that only newer releases have is no difference that an operator could remove.
        let is_set_on_some = is_partial && values.iter().any(|own| own.source != SettingSource::Default);
        *differs = !is_per_broker(name) && (is_set_on_some || values.iter().any(|own| own.value != values[0].value));
    }
    reports
}

#[cfg(test)]
mod tests {
    use milepost_base::config::SettingSource::{Default, File, Flag, Variable};
    use milepost_test_support::golden;

    use super::*;

    fn setting(name: &str, value: &str, source: SettingSource) -> EffectiveSetting {
        EffectiveSetting { name: name.to_owned(), value: Some(value.to_owned()), source }
    }

    #[test]
    fn only_values_that_should_be_equal_count_as_differences() {
        let first = vec![
            setting("zone", "az1", Flag),
            setting("gc_interval", "1h", File),
            setting("object_bytes", "4MiB", Default),
            setting("listener_name.outside.ssl_client_auth", "required", File),
        ];
        let second = vec![
            setting("zone", "az2", Flag),
            setting("gc_interval", "1h", Default),
            setting("object_bytes", "8MiB", Variable),
            setting("of_a_newer_release", "1", Default),
        ];
        let reports = compare([(BrokerId(1), first), (BrokerId(2), second.clone()), (BrokerId(3), second)].into());
        let different = reports.iter().filter(|report| report.differs).map(|report| report.name.as_str());
        assert_eq!(different.collect::<Vec<_>>(), ["object_bytes", "listener_name.outside.ssl_client_auth"]);
        assert_eq!(reports[2].values[1].brokers, [BrokerId(2), BrokerId(3)]);
    }

    #[test]
    fn settings_have_stable_bytes() {
        let mut settings = [Flag, Variable, File, Default].map(|source| setting("a", "1", source)).to_vec();
        settings[3].value = None;
        golden::check("cli/broker_settings", &crate::status::encode(&settings));
        let read: Vec<EffectiveSetting> = rmp_serde::from_slice(&golden::read("cli/broker_settings")).unwrap();
        assert_eq!(read, settings);
    }
}
