//! Parses the values of settings. Flags, variables and the file share these parsers, which follow [`input`].

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fmt::Display;
use std::marker::PhantomData;
use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;

use clap::builder::{OsStringValueParser, PossibleValue, TypedValueParser};
use clap::{Arg, ArgAction, Command, ValueEnum};
use ipnet::IpNet;
use milepost_security::{AuthorizerMode, Principal, SaslMechanism};
use milepost_types::input;
use serde::{Deserialize, Deserializer};

use super::text::SettingText;
use super::values::listen_address;
use super::{
    ByteSize, DirectReadMode, GroupAssignor, GroupMigrationPolicy, HostPort, HumanDuration, InternalTlsMode,
    ListenerAddress, ListenerValue, LogFormat, SecurityProtocol, SslClientAuth, StoreUrl, TlsVersion, ZoneAlias,
    ZoneCidr, ZoneListener,
};

/// The type of a setting. Errors show a correct form.
pub(super) trait Setting: SettingText + Clone + Send + Sync + 'static {
    const ACTION: ArgAction = ArgAction::Set;
    /// Whether the form is `key=value`, so that a list can be a table of the file.
    const IS_PAIR: bool = false;

    fn parse(text: &str) -> Result<Self, String>;

    /// Parses a trimmed item of a list.
    fn parse_item(text: &str) -> Result<Self, String> {
        Self::parse(text)
    }

    fn from_flag(text: OsString) -> Result<Self, String> {
        Self::parse(text.to_str().ok_or("expected text in UTF-8")?)
    }

    fn from_file(value: FileValue) -> Result<Self, String> {
        match value {
            FileValue::Text(text) => Self::parse(&text),
            FileValue::Switch(switch) => Self::parse(&switch.to_string()),
            FileValue::Unsigned(number) => Self::parse(&number.to_string()),
            FileValue::Signed(number) => Self::parse(&number.to_string()),
            FileValue::Float(number) => Self::parse(&format!("{number:?}")),
            FileValue::List(_) | FileValue::Table(_) => Err("expected one value, without brackets".to_owned()),
        }
    }

    /// For help texts and completions.
    fn keywords() -> Option<Vec<PossibleValue>> {
        None
    }

    /// Combines the values of a repeated flag.
    fn append(self, later: Self) -> Self {
        later
    }

    /// Trims a name or a path. Their parsers do not, because some have to stay as they are.
    fn trimmed(self) -> Self {
        self
    }
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a number, true, false, \"text\" or [\"text\", \"text\"]")]
pub(super) enum FileValue {
    Text(String),
    Switch(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    List(Vec<String>),
    Table(BTreeMap<String, String>),
}

pub(super) fn deserialize<'de, D: Deserializer<'de>, T: Setting>(file: D) -> Result<Option<T>, D::Error> {
    Option::deserialize(file)?.map(T::from_file).transpose().map_err(serde::de::Error::custom)
}

#[derive(Clone)]
pub(super) struct FlagParser<T>(pub PhantomData<T>);

impl<T: Setting> TypedValueParser for FlagParser<T> {
    type Value = T;

    fn parse_ref(&self, command: &Command, flag: Option<&Arg>, value: &OsStr) -> Result<T, clap::Error> {
        OsStringValueParser::new().try_map(T::from_flag).parse_ref(command, flag, value)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        Some(Box::new(T::keywords()?.into_iter()))
    }
}

impl InternalTlsMode {
    /// For the flag of commands.
    pub fn flag_parser() -> impl TypedValueParser<Value = InternalTlsMode> {
        FlagParser(PhantomData)
    }
}

macro_rules! parsers {
    ($($($kind:ty),+ => |$text:ident| $parse:expr;)*) => {
        $($(impl Setting for $kind {
            fn parse(text: &str) -> Result<Self, String> {
                let $text = input::trim(text);
                $parse
            }
        })+)*
    };
}

parsers! {
    i16, i32, u16, u32, u64, usize => |text| {
        text.parse().map_err(|_| format!("expected a whole number such as 1000, at most {}", Self::MAX))
    };
    f64 => |text| text.parse().map_err(|_| "expected a number such as 2.5, without a unit".to_owned());
    ByteSize, HumanDuration, ListenerAddress, ListenerValue<SecurityProtocol>, ListenerValue<String>,
    TlsVersion, ZoneAlias, ZoneCidr, ZoneListener => |text| from_str(text);
    AuthorizerMode => |text| from_str(&text.to_ascii_lowercase());
    SaslMechanism => |text| from_str(&text.to_ascii_uppercase());
    Principal => |text| text.parse().map_err(|_| "expected principals such as User:alice;User:bob".to_owned());
}

fn from_str<T: FromStr<Err: Display>>(text: &str) -> Result<T, String> {
    text.parse::<T>().map_err(|error| error.to_string())
}

macro_rules! enumerations {
    ($($kind:ty),*) => {
        $(impl Setting for $kind {
            fn parse(text: &str) -> Result<Self, String> {
                keyword(text, Self::value_variants())
            }

            fn keywords() -> Option<Vec<PossibleValue>> {
                Self::value_variants().iter().map(Self::to_possible_value).collect()
            }
        })*
    };
}

enumerations!(GroupAssignor, GroupMigrationPolicy, InternalTlsMode, DirectReadMode, LogFormat, SslClientAuth);

fn keyword<T: Setting>(text: &str, values: &[T]) -> Result<T, String> {
    let found = values.iter().find(|value| input::is_keyword(text, &value.text())).cloned();
    found.ok_or_else(|| format!("must be one of {}", values.iter().map(T::text).collect::<Vec<_>>().join(", ")))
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

impl Setting for bool {
    fn parse(text: &str) -> Result<Self, String> {
        keyword(text, &[true, false])
    }

    fn keywords() -> Option<Vec<PossibleValue>> {
        Some(vec!["true".into(), "false".into()])
    }
}

impl Setting for HostPort {
    fn parse(text: &str) -> Result<Self, String> {
        listen_address(text)
    }

    /// Lists have the addresses of other brokers, which need a host.
    fn parse_item(text: &str) -> Result<Self, String> {
        text.parse()
    }
}

impl Setting for StoreUrl {
    const IS_PAIR: bool = true;

    fn parse(text: &str) -> Result<Self, String> {
        text.parse()
    }
}

impl Setting for String {
    fn parse(text: &str) -> Result<Self, String> {
        Ok(text.to_owned())
    }

    fn from_file(value: FileValue) -> Result<Self, String> {
        if let FileValue::Text(text) = value { Ok(text) } else { Err("expected one value in quotes".to_owned()) }
    }

    fn trimmed(self) -> Self {
        input::trim(&self).to_owned()
    }
}

impl Setting for PathBuf {
    fn parse(text: &str) -> Result<Self, String> {
        Self::from_flag(text.into())
    }

    fn from_flag(text: OsString) -> Result<Self, String> {
        if text.is_empty() { Err("expected a path".to_owned()) } else { Ok(text.into()) }
    }

    fn from_file(value: FileValue) -> Result<Self, String> {
        String::from_file(value).map(PathBuf::from)
    }

    /// A path that exists stays, because it may have the broker's data.
    fn trimmed(self) -> Self {
        match self.to_str().map(input::trim) {
            Some(trimmed) if !trimmed.is_empty() && matches!(self.try_exists(), Ok(false)) => trimmed.into(),
            _ => self,
        }
    }
}

impl<T: Setting> Setting for Vec<T> {
    const ACTION: ArgAction = ArgAction::Append;

    fn parse(text: &str) -> Result<Self, String> {
        parse_items(&text.split(T::SEPARATOR).collect::<Vec<_>>())
    }

    fn from_file(value: FileValue) -> Result<Self, String> {
        match value {
            FileValue::Text(text) => Self::parse(&text),
            FileValue::List(items) => parse_items(&items),
            FileValue::Table(pairs) if T::IS_PAIR => {
                pairs.iter().map(|(key, value)| T::parse(&format!("{key}={value}"))).collect()
            }
            _ => Err(format!("expected a list, as \"a{}b\" or [\"a\", \"b\"]", T::SEPARATOR)),
        }
    }

    fn keywords() -> Option<Vec<PossibleValue>> {
        T::keywords()
    }

    fn append(self, later: Self) -> Self {
        [self, later].concat()
    }
}

fn parse_items<T: Setting>(items: &[impl AsRef<str>]) -> Result<Vec<T>, String> {
    let items = items.iter().map(|item| input::trim(item.as_ref()));
    // Names stay if all are empty: no token has an empty audience, but a list without audiences is not checked.
    if items.clone().all(str::is_empty) {
        return Ok(items.flat_map(T::parse_item).collect());
    }
    items.filter(|item| !item.is_empty()).map(T::parse_item).collect()
}
