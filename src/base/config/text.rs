//! Formats the values of settings as they are written after a flag, but without secrets.

use std::path::PathBuf;

use clap::ValueEnum;
use milepost_security::{AuthorizerMode, Principal, SaslMechanism};

use super::{
    ByteSize, DirectReadMode, GroupAssignor, GroupMigrationPolicy, HostPort, HumanDuration, InternalTlsMode,
    ListenerAddress, ListenerValue, LogFormat, SecurityProtocol, SslClientAuth, StoreUrl, TlsVersion, ZoneAlias,
    ZoneCidr, ZoneListener,
};

const HIDDEN: &str = "***";

/// The type of a setting. Equal values have the same text, however they were written.
pub(super) trait SettingText {
    /// Separates the values of a list.
    const SEPARATOR: &str = ",";

    fn text(&self) -> String;
}

macro_rules! setting_text {
    ($($($kind:ty),+ => |$value:ident| $text:expr;)*) => {
        $($(impl SettingText for $kind {
            fn text(&self) -> String {
                let $value = self;
                $text
            }
        })+)*
    };
}

setting_text! {
    bool, i16, i32, u16, u32, u64, usize, f64, HostPort, SaslMechanism => |value| value.to_string();
    GroupAssignor, GroupMigrationPolicy, InternalTlsMode, DirectReadMode, LogFormat, SslClientAuth => |value| value_name(value);
    String => |text| without_secrets(text);
    PathBuf => |path| path.display().to_string();
    ByteSize => |size| exact_size(size.0);
    HumanDuration => |duration| humantime::format_duration(duration.0).to_string();
    SecurityProtocol => |protocol| protocol.name().to_owned();
    ListenerAddress => |listener| format!("{}://{}", listener.name, listener.address);
    ZoneAlias => |alias| format!("{}={}", alias.alias, alias.zone);
    ZoneCidr => |cidr| format!("{}/{}={}", cidr.network, cidr.prefix_bits, cidr.zone);
    ZoneListener => |listener| format!("{}={}@{}", listener.zone, listener.listen, listener.advertise);
    StoreUrl => |store| {
        let zone = store.zone.as_ref().map(|zone| format!("{zone}="));
        zone.unwrap_or_default() + &without_secrets(store.url.as_str())
    };
    TlsVersion => |version| match version {
        TlsVersion::V12 => "TLSv1.2",
        TlsVersion::V13 => "TLSv1.3",
    }.to_owned();
    AuthorizerMode => |mode| match mode {
        AuthorizerMode::Off => "off",
        AuthorizerMode::Report => "report",
        AuthorizerMode::Acl => "acl",
    }.to_owned();
}

impl SettingText for ipnet::IpNet {
    fn text(&self) -> String {
        self.to_string()
    }
}

impl SettingText for Principal {
    /// Names from certificates contain commas.
    const SEPARATOR: &str = ";";

    fn text(&self) -> String {
        self.to_string()
    }
}

impl<T: SettingText> SettingText for ListenerValue<T> {
    fn text(&self) -> String {
        format!("{}:{}", self.listener, self.value.text())
    }
}

impl<T: SettingText> SettingText for Vec<T> {
    fn text(&self) -> String {
        self.iter().map(T::text).collect::<Vec<_>>().join(T::SEPARATOR)
    }
}

fn value_name(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

/// Uses the largest unit that needs no rounding.
fn exact_size(bytes: usize) -> String {
    let units = [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    let unit = units.into_iter().find(|(_, size)| bytes > 0 && bytes.is_multiple_of(*size));
    unit.map_or_else(|| bytes.to_string(), |(name, size)| format!("{}{name}", bytes / size))
}

/// Hides the parts of a URL that can contain credentials: user, password, fragment, and all parameters except those
/// of a store. Returns other text unchanged.
///
/// Does not parse the URL: a parser takes a password with a slash, which AWS keys can have, for a port and a path.
pub(super) fn without_secrets(text: &str) -> String {
    let Some((scheme, rest)) = text.split_once("://") else { return text.to_owned() };
    let (rest, fragment) = rest.split_once('#').map_or((rest, String::new()), |(rest, _)| (rest, format!("#{HIDDEN}")));
    let (location, query) = rest.split_once('?').map_or((rest, None), |(location, query)| (location, Some(query)));
    let location = match location.rsplit_once('@') {
        Some((_, host)) if scheme != "file" => format!("{HIDDEN}@{host}"),
        _ => location.to_owned(),
    };
    let query = query.map(|query| format!("?{}", query.split('&').map(public_parameter).collect::<Vec<_>>().join("&")));
    format!("{scheme}://{location}{}{fragment}", query.unwrap_or_default())
}

fn public_parameter(parameter: &str) -> String {
    let Some((name, value)) = parameter.split_once('=') else { return HIDDEN.to_owned() };
    let decoded = percent_encoding::percent_decode_str(value).decode_utf8_lossy();
    match name {
        "region" | "kms_key" => parameter.to_owned(),
        // A key or a proxy's URL with a password, given by mistake, is longer or has other characters.
        "account" | "sse" | "addressing" | "proxy" if decoded.len() <= 24 && !decoded.contains('@') => {
            parameter.to_owned()
        }
        "endpoint" if decoded.contains("://") => format!("{name}={}", without_secrets(&decoded)),
        _ => format!("{name}={HIDDEN}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_in_urls_are_hidden() {
        for (url, expected) in [
            ("s3://key:secret@bucket/prefix", "s3://***@bucket/prefix"),
            ("s3://key:12/secret@bucket", "s3://***@bucket"),
            ("s3://b?endpoint=https://key:secret@host:9000&region=r", "s3://b?endpoint=https://***@host:9000&region=r"),
            ("s3://b?endpoint=https%3A%2F%2Fkey%3Asecret%40host", "s3://b?endpoint=https://***@host"),
            ("s3://b?endpoint=key:secret@host", "s3://b?endpoint=***"),
            ("s3://b?secret_key=secret&secret#secret", "s3://b?secret_key=***&***#***"),
            ("az://c?account=name&proxy=u:secret@p&sig=secret", "az://c?account=name&proxy=***&sig=***"),
            ("https://issuer/keys?token=secret", "https://issuer/keys?token=***"),
        ] {
            assert_eq!(without_secrets(url), expected);
        }
    }

    #[test]
    fn other_text_is_unchanged() {
        for text in ["", "a@b?c=d", "file:///home/a@b/", "s3://b/p?endpoint=http://127.0.0.1:9000&region=us-east-1"] {
            assert_eq!(without_secrets(text), text);
        }
    }

    #[test]
    fn sizes_are_not_rounded() {
        assert_eq!([0, 1024, 1_048_588, 3 << 29].map(exact_size), ["0", "1KiB", "1048588", "1536MiB"]);
    }
}
