//! The settings for proxies and tokens on `metrics_listen`. As those of `password_files.rs`, their values are only in
//! [`Config::settings`].

use std::marker::PhantomData;
use std::net::IpAddr;

use clap::{Arg, ArgAction, ArgMatches};
use ipnet::IpNet;
use toml::de::{DeTable, ValueDeserializer};

use super::parse::{self, FlagParser, Setting};
use super::text::SettingText;
use super::{Config, ConfigError, ENVIRONMENT_PREFIX, EffectiveSetting, ListenerConfig, SettingSource};
use crate::types::input;

const PROXIES: &str = "console_trusted_proxies";
const TOKEN_LISTENER: &str = "console_token_listener";
pub(super) const NAMES: [&str; 2] = [TOKEN_LISTENER, PROXIES];

type Networks = Vec<IpNet>;

impl Config {
    pub(crate) fn trusted_proxies(&self) -> Vec<IpNet> {
        value(self, PROXIES).and_then(|text| Networks::parse(text).ok()).unwrap_or_default()
    }

    /// The listener of `console_token_listener`, if it has OAUTHBEARER.
    pub(crate) fn token_listener(&self) -> Option<&ListenerConfig> {
        let name = value(self, TOKEN_LISTENER)?;
        let listener = self.client_listeners.iter().find(|own| own.name.eq_ignore_ascii_case(name))?;
        listener.sasl.as_ref()?.tokens.is_some().then_some(listener)
    }
}

fn value<'a>(config: &'a Config, name: &str) -> Option<&'a str> {
    config.settings.iter().find(|own| own.name == name)?.value.as_deref()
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

pub(super) fn flags() -> [Arg; 2] {
    let tokens = Arg::new(TOKEN_LISTENER).long("console-token-listener").value_name("NAME");
    let proxies = Arg::new(PROXIES).long("console-trusted-proxies").value_name("NETWORKS").action(ArgAction::Append);
    [
        tokens.help("Listener with OAUTHBEARER whose tokens the console and the metrics accept too [default: none]"),
        proxies.value_parser(FlagParser::<Networks>(PhantomData)).help(
            "Addresses or networks of proxies whose header X-Forwarded-For names the client of a login, as \
             10.1.0.0/16, separated by commas [default: none]",
        ),
    ]
}

pub(super) fn from_flags(matches: &ArgMatches) -> Vec<EffectiveSetting> {
    from_flag::<String>(TOKEN_LISTENER, matches).into_iter().chain(from_flag::<Networks>(PROXIES, matches)).collect()
}

/// Removes the variables of these settings.
pub(super) fn take_variables(environment: &mut Vec<(String, String)>) -> Result<Vec<EffectiveSetting>, ConfigError> {
    let listener = take_variable::<String>(TOKEN_LISTENER, environment)?;
    Ok(listener.into_iter().chain(take_variable::<Networks>(PROXIES, environment)?).collect())
}

/// Removes the keys of these settings.
pub(super) fn take_keys(file: &mut DeTable<'_>) -> Result<Vec<EffectiveSetting>, ConfigError> {
    Ok(take_key::<String>(TOKEN_LISTENER, file)?.into_iter().chain(take_key::<Networks>(PROXIES, file)?).collect())
}

fn from_flag<T: Setting>(name: &str, matches: &ArgMatches) -> Option<EffectiveSetting> {
    let values = matches.try_get_many::<T>(name).ok()??;
    Some(setting(name, values.cloned().reduce(T::append)?, SettingSource::Flag))
}

fn take_variable<T: Setting>(
    name: &str,
    environment: &mut Vec<(String, String)>,
) -> Result<Option<EffectiveSetting>, ConfigError> {
    let variable = format!("{ENVIRONMENT_PREFIX}{}", name.to_uppercase());
    let own = environment.extract_if(.., |(own, _)| *own == variable).last();
    let Some((_, text)) = own.filter(|(_, text)| !input::trim(text).is_empty()) else { return Ok(None) };
    let value = T::parse(&text).map_err(|reason| ConfigError::Environment { variable, reason })?;
    Ok(Some(setting(name, value, SettingSource::Variable)))
}

fn take_key<T: Setting>(key: &'static str, file: &mut DeTable<'_>) -> Result<Option<EffectiveSetting>, ConfigError> {
    let Some(value) = file.remove(key) else { return Ok(None) };
    let value = parse::deserialize::<_, T>(ValueDeserializer::from(value));
    let value = value.map_err(|error| ConfigError::Invalid { key, reason: error.message().to_owned() })?;
    Ok(value.map(|value| setting(key, value, SettingSource::File)))
}

fn setting(name: &str, value: impl Setting, source: SettingSource) -> EffectiveSetting {
    EffectiveSetting { name: name.to_owned(), value: Some(value.trimmed().text()), source }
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
    fn a_listener_without_tokens_causes_a_warning() {
        let flags = ["--console-login=true", "--allow-login-without-tls=true"];
        let config = load(&flags, &[], Some("console_token_listener = 'plaintext'")).unwrap();
        assert!(config.warnings().iter().any(|line| line.starts_with(TOKEN_LISTENER) && line.contains("OAUTHBEARER")));
    }

    #[test]
    fn what_is_no_network_of_proxies_is_refused() {
        for value in ["ingress", "*", "10.0.0.1:80", "10.0.0.0/33", "0.0.0.0/0", "::ffff:10.0.0.0/104"] {
            assert!(load(&[], &[(VARIABLE, value)], None).unwrap_err().to_string().contains(VARIABLE), "{value}");
            let file = format!("{PROXIES} = '{value}'");
            assert!(load(&[], &[], Some(&file)).unwrap_err().to_string().contains(PROXIES), "{value}");
        }
    }
}
