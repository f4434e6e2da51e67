//! The setting `console_trusted_proxies`. As those of `password_files.rs`, its value is only in [`Config::settings`].

use std::marker::PhantomData;
use std::net::IpAddr;

use clap::{Arg, ArgAction, ArgMatches};
use ipnet::IpNet;
use toml::de::{DeTable, ValueDeserializer};

use super::parse::{self, FlagParser, Setting};
use super::text::SettingText;
use super::{Config, ConfigError, ENVIRONMENT_PREFIX, EffectiveSetting, SettingSource};
use crate::types::input;

pub(super) const NAME: &str = "console_trusted_proxies";

type Networks = Vec<IpNet>;

impl Config {
    pub(crate) fn trusted_proxies(&self) -> Vec<IpNet> {
        let text = self.settings.iter().find(|own| own.name == NAME).and_then(|own| own.value.as_deref());
        text.and_then(|text| Networks::parse(text).ok()).unwrap_or_default()
    }
}

impl SettingText for IpNet {
    fn text(&self) -> String {
        self.to_string()
    }
}

impl Setting for IpNet {
    fn parse(text: &str) -> Result<IpNet, String> {
        let network =
            text.parse::<IpAddr>().map(|address| IpNet::from(address.to_canonical())).or_else(|_| text.parse());
        match network {
            Ok(network) if network.prefix_len() == 0 => {
                Err("with /0, every client could choose its address".to_owned())
            }
            Ok(network) if network.addr() == network.addr().to_canonical() => Ok(network),
            _ => Err("expected IP addresses or networks, as 10.0.0.7,10.1.0.0/16".to_owned()),
        }
    }
}

pub(super) fn flag() -> Arg {
    let help = "Addresses or networks of proxies whose header X-Forwarded-For names the client of a login, as 10.1.0.0/16, \
                separated by commas [default: none]";
    let flag = Arg::new(NAME).long("console-trusted-proxies").value_name("NETWORKS").help(help);
    flag.action(ArgAction::Append).value_parser(FlagParser::<Networks>(PhantomData))
}

pub(super) fn from_flag(matches: &ArgMatches) -> Option<EffectiveSetting> {
    let lists = matches.try_get_many::<Networks>(NAME).ok()??;
    Some(setting(lists.flatten().copied().collect(), SettingSource::Flag))
}

/// Removes the variable of this setting.
pub(super) fn take_variable(environment: &mut Vec<(String, String)>) -> Result<Option<EffectiveSetting>, ConfigError> {
    let name = format!("{ENVIRONMENT_PREFIX}{}", NAME.to_uppercase());
    let own = environment.extract_if(.., |(own, _)| *own == name).last();
    let Some((variable, text)) = own.filter(|(_, text)| !input::trim(text).is_empty()) else { return Ok(None) };
    let networks = Networks::parse(&text).map_err(|reason| ConfigError::Environment { variable, reason })?;
    Ok(Some(setting(networks, SettingSource::Variable)))
}

/// Removes the key of this setting.
pub(super) fn take_key(file: &mut DeTable<'_>) -> Result<Option<EffectiveSetting>, ConfigError> {
    let Some(value) = file.remove(NAME) else { return Ok(None) };
    let networks = parse::deserialize::<_, Networks>(ValueDeserializer::from(value));
    let networks = networks.map_err(|error| ConfigError::Invalid { key: NAME, reason: error.message().to_owned() })?;
    Ok(networks.map(|networks| setting(networks, SettingSource::File)))
}

fn setting(networks: Networks, source: SettingSource) -> EffectiveSetting {
    EffectiveSetting { name: NAME.to_owned(), value: Some(networks.text()), source }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::config::Cli;
    use crate::config::config_test::load;

    const VARIABLE: &str = "MILEPOST_CONSOLE_TRUSTED_PROXIES";

    #[test]
    fn flags_override_the_variable_which_overrides_the_file() {
        let file = Some("console_trusted_proxies = ['10.0.0.0/8', '::1']");
        assert_eq!(load(&[], &[(VARIABLE, " ")], file).unwrap().trusted_proxies().text(), "10.0.0.0/8,::1/128");
        let config = load(&[], &[(VARIABLE, "10.0.0.1, ::ffff:10.0.0.2,")], file).unwrap();
        assert_eq!(config.trusted_proxies().text(), "10.0.0.1/32,10.0.0.2/32");
        let line = "milepost serve --console-trusted-proxies 10.0.0.3 --console-trusted-proxies 10.0.0.4";
        let matches = Cli::command().try_get_matches_from(line.split(' ')).unwrap();
        assert_eq!(config.with_added_flags(&matches).trusted_proxies().text(), "10.0.0.3/32,10.0.0.4/32");
    }

    #[test]
    fn what_is_no_network_of_proxies_is_refused() {
        for value in ["ingress", "*", "10.0.0.1:80", "10.0.0.0/33", "0.0.0.0/0", "::ffff:10.0.0.0/104"] {
            assert!(load(&[], &[(VARIABLE, value)], None).unwrap_err().to_string().contains(VARIABLE), "{value}");
            let file = format!("{NAME} = '{value}'");
            assert!(load(&[], &[], Some(&file)).unwrap_err().to_string().contains(NAME), "{value}");
        }
    }
}
