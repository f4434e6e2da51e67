use std::collections::BTreeMap;

use milepost_types::BrokerId;

use crate::dynamic_config::{ConfigDef, ConfigSource, StaticBrokerConfigs};
use crate::metadata::{ConfigResourceId, Configs, RootState};

static NO_CONFIGS: Configs = Configs::new();

/// Resolves the effective value of a config on one broker. The first source that has a value wins: the topic or group
/// itself, the broker's dynamic configs, the cluster-wide dynamic configs, the broker's static configs, the default.
#[derive(Debug, Clone, Copy)]
pub struct ConfigResolver<'a> {
    broker: &'a Configs,
    all_brokers: &'a Configs,
    static_values: &'a BTreeMap<&'static str, String>,
}

impl StaticBrokerConfigs {
    /// A resolver for this broker.
    pub fn resolver<'a>(&'a self, view: &'a RootState, broker_id: BrokerId) -> ConfigResolver<'a> {
        let of = |resource| view.configs(&resource).unwrap_or(&NO_CONFIGS);
        ConfigResolver {
            broker: of(ConfigResourceId::Broker(broker_id)),
            all_brokers: of(ConfigResourceId::AllBrokers),
            static_values: &self.values,
        }
    }
}

impl<'a> ConfigResolver<'a> {
    /// All values of a config in order of precedence: (name in that source, value, source). `own` are the configs of
    /// the topic or group itself.
    pub fn synonyms(
        self,
        own: Option<(&'a Configs, ConfigSource)>,
        config: &'static ConfigDef,
    ) -> impl Iterator<Item = (&'static str, &'a str, ConfigSource)> {
        let own = own.and_then(|(own, source)| Some((config.name, own.get(config.name)?.as_str(), source)));
        let default_name = if config.no_broker_default { "" } else { config.broker_name };
        let default = (default_name, config.default, ConfigSource::Default);
        own.into_iter().chain(self.broker_synonyms(config.broker_name)).chain([default])
    }

    /// As [`ConfigResolver::synonyms`], but only the values of broker configs, under the broker config's name.
    pub fn broker_synonyms(self, name: &'static str) -> impl Iterator<Item = (&'static str, &'a str, ConfigSource)> {
        let dynamic =
            [(self.broker, ConfigSource::DynamicBroker), (self.all_brokers, ConfigSource::DynamicDefaultBroker)];
        let dynamic =
            dynamic.into_iter().filter_map(move |(configs, source)| Some((configs.get(name)?.as_str(), source)));
        let static_value = self.static_values.get(name).map(|value| (value.as_str(), ConfigSource::StaticBroker));
        dynamic.chain(static_value).map(move |(value, source)| (name, value, source))
    }

    /// The value of a broker config, unless it is the default.
    pub(super) fn broker_value(self, name: &'static str) -> Option<&'a str> {
        self.broker_synonyms(name).next().map(|(_, value, _)| value.trim())
    }

    /// `producer.id.expiration.ms`, unless it is the default.
    pub fn producer_expiration_ms(self) -> Option<i64> {
        self.broker_value(super::broker::PRODUCER_EXPIRATION)?.parse().ok()
    }

    /// The effective value for a topic with the configs `own`.
    ///
    /// # Panics
    /// `name` is not a topic config.
    pub fn topic_value(self, own: &'a Configs, name: &str) -> &'a str {
        let config = ConfigDef::of_topic(name).expect("a topic config");
        self.synonyms(Some((own, ConfigSource::DynamicTopic)), config).next().expect("there is a default").1
    }

    /// As [`ConfigResolver::topic_value`], for integer configs.
    pub fn topic_number(self, own: &'a Configs, name: &str) -> i64 {
        self.topic_value(own, name).trim().parse().expect("validated when it was set")
    }

    /// The effective value for a group with the configs `own`.
    ///
    /// # Panics
    /// `name` is not a group config.
    pub fn group_value(self, own: &'a Configs, name: &str) -> &'a str {
        let config = ConfigDef::of_group(name).expect("a group config");
        self.synonyms(Some((own, ConfigSource::DynamicGroup)), config).next().expect("there is a default").1
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::RootEntry;

    #[test]
    fn the_most_specific_value_applies() {
        let defaults = StaticBrokerConfigs::new([("message.max.bytes", "5".to_owned())]);
        let mut view = RootState::default();
        let mut own = Configs::new();
        let name = "max.message.bytes";
        let effective = |view: &RootState, own: &Configs| defaults.resolver(view, BrokerId(1)).topic_number(own, name);
        assert_eq!(StaticBrokerConfigs::default().resolver(&view, BrokerId(1)).topic_number(&own, name), 1_048_588);
        assert_eq!(effective(&view, &own), 5);
        for (resource, value) in [
            (ConfigResourceId::AllBrokers, 6),
            (ConfigResourceId::Broker(BrokerId(2)), 7),
            (ConfigResourceId::Broker(BrokerId(1)), 8),
        ] {
            let after = Configs::from([("message.max.bytes".to_owned(), value.to_string())]);
            view.apply(RootEntry::AlterConfigs { resource, before: Configs::new(), after });
            assert_eq!(effective(&view, &own), if value == 7 { 6 } else { value });
        }
        own.insert(name.to_owned(), "9".to_owned());
        assert_eq!(effective(&view, &own), 9);
        let config = ConfigDef::of_topic(name).unwrap();
        let sources = defaults
            .resolver(&view, BrokerId(1))
            .synonyms(Some((&own, ConfigSource::DynamicTopic)), config)
            .map(|(.., source)| source as i8);
        assert_eq!(sources.collect::<Vec<_>>(), [1, 2, 3, 4, 5]);
        assert_eq!(
            defaults.resolver(&view, BrokerId(1)).group_value(&Configs::new(), "consumer.session.timeout.ms"),
            "45000"
        );
    }
}
