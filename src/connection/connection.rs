//! The addresses, TLS and SASL of a command: from its flags, else from variables, else from `--command-config`.

use std::fs::{self, File};
use std::io::{self, IsTerminal, Read};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, anyhow, bail, ensure};
use milepost_client::Login;
use milepost_security::SaslMechanism;
use milepost_types::input;

use super::iam_options::IamOptions;
use super::properties::Properties;
use super::{known_keys, prompt};
use crate::args::{COMMAND_CONFIG_VARIABLE, ClientSecurityArgs, HostPort, broker_address, sasl_mechanism};
use crate::tls::{Keystore, Passwords, client_config, read_certificates, system_cas, with_advice};

/// The default of the setting `listen`.
const LOCAL_BROKER: &str = "127.0.0.1:9092";
const BOOTSTRAP_VARIABLE: &str = "MILEPOST_BOOTSTRAP";
const CA_VARIABLE: &str = "MILEPOST_CLIENT_TLS_CA";
const TOKEN_URL: &str = "sasl.oauthbearer.token.endpoint.url";
const PASSWORD_VARIABLE: &str = "MILEPOST_SASL_PASSWORD";

#[derive(Clone)]
pub struct Connection {
    /// At least one.
    pub bootstrap: Vec<HostPort>,
    pub client_id: String,
    pub tls: Option<Arc<rustls::ClientConfig>>,
    /// With `iam`, this login fails. `mirror/msk_iam.rs` replaces it.
    pub login: Option<Login>,
    pub iam: Option<IamOptions>,
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Connection").field("bootstrap", &self.bootstrap).finish_non_exhaustive()
    }
}

impl Connection {
    /// `client_id` applies unless the file has one.
    pub fn load(bootstrap: &[HostPort], flags: &ClientSecurityArgs, client_id: &str) -> anyhow::Result<Connection> {
        let loaded = flags.loaded.get().cloned().map_or_else(|| Connection::read(bootstrap, flags, client_id), Ok)?;
        Ok(flags.loaded.get_or_init(|| loaded).clone())
    }

    /// The source of a mirror. Flags and variables are for the local cluster, and do not apply.
    pub fn of_source(path: &Path) -> anyhow::Result<Connection> {
        let load = || {
            let (file, flags) = (Properties::decode(&fs::read(path)?)?, ClientSecurityArgs::default());
            let (key, list) = known_keys::brokers(&file).unwrap_or_default();
            let list = input::items(list, ',').map(broker_address);
            let bootstrap: Vec<_> = list.collect::<Result<_, _>>().map_err(|e| anyhow!("{key}: {e}"))?;
            ensure!(!bootstrap.is_empty(), "the property bootstrap.servers is missing");
            let (has_sasl, has_tls) = security_protocol(&file)?;
            let has_secret = ["sasl.jaas.config", "sasl.password", TOKEN_URL].iter().any(|key| file.get(key).is_some());
            let iam = if has_sasl { IamOptions::of(&file, has_tls)? } else { None };
            ensure!(
                has_secret || !has_sasl || iam.is_some(),
                "SASL needs sasl.jaas.config, sasl.password, or a file in {TOKEN_URL}"
            );
            let is_scram = sasl_mechanism_of(&file).is_ok_and(|mechanism| mechanism.to_string().starts_with("SCRAM"));
            ensure!(!has_sasl || has_tls || is_scram, "only SCRAM works without TLS: set security.protocol=SASL_SSL");
            Ok(Connection {
                bootstrap,
                client_id: file.get("client.id").unwrap_or("milepost-mirror").to_owned(),
                tls: has_tls.then(|| tls(&flags, &file)).transpose()?,
                login: if iam.is_some() {
                    Some(without_iam())
                } else {
                    has_sasl.then(|| login(&flags, &file, None)).transpose()?
                },
                iam,
            })
        };
        load().with_context(|| path.display().to_string())
    }

    fn read(bootstrap: &[HostPort], flags: &ClientSecurityArgs, client_id: &str) -> anyhow::Result<Connection> {
        let config =
            flags.command_config.as_ref().filter(|config| config.is_flag || !config.path.as_os_str().is_empty());
        let path = config.map(|config| &config.path);
        let Some(path) = path else { return Connection::new(bootstrap, flags, &Properties::default(), client_id) };
        let load = || {
            let file = Properties::decode(&fs::read(path)?)?;
            // A pipe is empty if its program has failed. The default broker may belong to another cluster.
            ensure!(file.keys().next().is_some() || !bootstrap.is_empty(), "the file has no properties");
            for warning in known_keys::check(&file, !bootstrap.is_empty())? {
                eprintln!("warning: {}: {warning}", path.display());
            }
            Connection::new(bootstrap, flags, &file, client_id)
        };
        load().with_context(|| format!("--command-config {}", path.display()))
    }

    fn new(
        bootstrap: &[HostPort],
        flags: &ClientSecurityArgs,
        file: &Properties,
        client_id: &str,
    ) -> anyhow::Result<Connection> {
        let (has_sasl, has_tls) = security_protocol(file)?;
        let has_tls = has_tls || flags.client_tls_ca.is_some() || flags.client_tls_certificate.is_some();
        let has_sasl = has_sasl || flags.sasl_mechanism.is_some() || flags.sasl_username.is_some();
        if !has_tls {
            refuse_empty(CA_VARIABLE, "to connect without TLS")?;
        }
        let iam = if has_sasl && flags.sasl_mechanism.is_none() { IamOptions::of(file, has_tls)? } else { None };
        let password = std::env::var(PASSWORD_VARIABLE).ok();
        Ok(Connection {
            bootstrap: addresses(bootstrap, file, flags.has_command_config_flag())?,
            client_id: file.get("client.id").unwrap_or(client_id).to_owned(),
            tls: has_tls.then(|| tls(flags, file)).transpose()?,
            login: if iam.is_some() {
                Some(without_iam())
            } else {
                has_sasl.then(|| login(flags, file, password)).transpose()?
            },
            iam,
        })
    }
}

fn without_iam() -> Login {
    Login::new(SaslMechanism::OAuthBearer, "", || Err(io::Error::other("this program has no login with IAM")))
}

/// Whether it has SASL, and TLS.
fn security_protocol(file: &Properties) -> anyhow::Result<(bool, bool)> {
    Ok(match file.get("security.protocol").map(str::to_ascii_uppercase).as_deref() {
        None if file.keys().any(|key| key.starts_with("sasl.") || key.starts_with("ssl.")) => {
            bail!("the properties for SASL or TLS need security.protocol, such as security.protocol=SASL_SSL")
        }
        None | Some("PLAINTEXT") => (false, false),
        Some("SSL") => (false, true),
        Some("SASL_PLAINTEXT") => (true, false),
        Some("SASL_SSL") => (true, true),
        Some(_) => bail!("security.protocol must be PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL"),
    })
}

/// An empty variable is often a failed substitution. It must neither turn TLS off nor select another cluster.
fn refuse_empty(variable: &str, effect: &str) -> anyhow::Result<()> {
    let is_empty = std::env::var(variable).is_ok_and(|value| input::trim(&value).is_empty());
    ensure!(!is_empty, "{variable} is empty: set a value, or remove the variable {effect}");
    Ok(())
}

fn addresses(flag: &[HostPort], file: &Properties, is_file_a_flag: bool) -> anyhow::Result<Vec<HostPort>> {
    let variable = input::variable(BOOTSTRAP_VARIABLE);
    let variable = variable.as_deref().map(|list| (BOOTSTRAP_VARIABLE, list));
    let property = known_keys::brokers(file);
    // A forgotten variable must not send a command to another cluster than the one on its command line.
    let source = if is_file_a_flag { property.or(variable) } else { variable.or(property) };
    let mut addresses = flag.to_vec();
    if flag.is_empty() {
        if let (Some((key @ "metadata.broker.list", used)), Some((_, other))) = (source, variable)
            && used != other
        {
            eprintln!("warning: {key} overrides {BOOTSTRAP_VARIABLE}");
        }
        if source.is_none() {
            for variable in [BOOTSTRAP_VARIABLE, COMMAND_CONFIG_VARIABLE] {
                refuse_empty(variable, "to use the local broker")?;
            }
            known_keys::allow_default_broker(file)?;
            if file.keys().next().is_some() {
                eprintln!("warning: the properties have no bootstrap.servers, so the broker is {LOCAL_BROKER}");
            }
        }
        let (name, list) = source.unwrap_or(("the default", LOCAL_BROKER));
        let parsed: Result<_, _> = list.split(',').map(broker_address).collect();
        addresses = parsed.map_err(|reason| anyhow!("{name}: {reason}"))?;
    }
    addresses.retain(|address| !address.host.is_empty());
    ensure!(!addresses.is_empty(), "the list of brokers is empty: expected --bootstrap HOST:PORT");
    Ok(addresses)
}

fn tls(flags: &ClientSecurityArgs, file: &Properties) -> anyhow::Result<Arc<rustls::ClientConfig>> {
    const NAME_CHECK: &str = "ssl.endpoint.identification.algorithm";
    if file.keys().any(|key| key == NAME_CHECK) && !file.get(NAME_CHECK).is_some_and(|v| input::is_keyword(v, "https"))
    {
        eprintln!("warning: {NAME_CHECK} has no effect: the names of brokers are always checked");
    }
    // The second names are those of librdkafka.
    let path = |key| file.get(key).map(Path::new);
    let password = |key| file.get(key).unwrap_or_default().to_owned();
    let of_truststore = Passwords { store: password("ssl.truststore.password"), ..Passwords::default() };
    let passwords = Passwords { store: password("ssl.keystore.password"), key: password("ssl.key.password") };
    let cas = match flags.client_tls_ca.as_deref().or(path("ssl.truststore.location")).or(path("ssl.ca.location")) {
        Some(path) => Keystore::read(path, of_truststore)?.trusted()?,
        None if file.get("ssl.truststore.certificates").is_some() => {
            inline_pem(file, "ssl.truststore.certificates", of_truststore).trusted()?
        }
        None => system_cas(|problem| eprintln!("warning: {problem}")),
    };
    let (certificate, key) = match &flags.client_tls_certificate {
        Some(certificate) => (Some(certificate.as_path()), flags.client_tls_key.as_deref()),
        None => (path("ssl.keystore.location").or(path("ssl.certificate.location")), path("ssl.key.location")),
    };
    let identity = match (certificate, key) {
        (Some(keystore), None) => Some(Keystore::read(keystore, passwords)?.identity()?),
        (Some(chain), Some(key)) => Some((read_certificates(chain)?, Keystore::read(key, passwords)?.pem_key()?)),
        (None, _) if file.get("ssl.keystore.key").is_some() => {
            let chain = inline_pem(file, "ssl.keystore.certificate.chain", Passwords::default()).trusted()?;
            Some((chain, inline_pem(file, "ssl.keystore.key", passwords).pem_key()?))
        }
        (None, _) => None,
    };
    Ok(Arc::new(client_config(cas, identity).map_err(|e| anyhow!("TLS: {}", with_advice(&e)))?))
}

/// Continued lines have lost their line ends, which the parser of PEM needs.
fn inline_pem(file: &Properties, key: &str, passwords: Passwords) -> Keystore {
    let lines = file
        .get(key)
        .unwrap_or_default()
        .split("-----")
        .enumerate()
        .map(|(position, part)| if position % 2 == 1 { format!("\n-----{part}-----\n") } else { part.to_owned() });
    Keystore::new(key, lines.collect::<String>().into_bytes(), passwords)
}

fn sasl_mechanism_of(file: &Properties) -> Result<SaslMechanism, &'static str> {
    sasl_mechanism(file.get("sasl.mechanism").or(file.get("sasl.mechanisms")).unwrap_or_default())
}

fn login(flags: &ClientSecurityArgs, file: &Properties, variable: Option<String>) -> anyhow::Result<Login> {
    let property = || sasl_mechanism_of(file);
    let mechanism = flags
        .sasl_mechanism
        .map_or_else(property, Ok)
        .map_err(|e| anyhow!("sasl.mechanism {e}, or AWS_MSK_IAM for Amazon MSK"))?;
    let has_token = mechanism == SaslMechanism::OAuthBearer;
    let jaas = file.get("sasl.jaas.config").map(Properties::parse_jaas).transpose()?.unwrap_or_default();
    let user = flags.sasl_username.as_deref().or(jaas.get("username")).or(file.get("sasl.username"));
    let user = input::trim(user.unwrap_or_default());
    ensure!(!user.is_empty() || has_token, "{mechanism} needs --sasl-username, or a username in sasl.jaas.config");
    let variable = variable.map(|text| without_line_ends(&text)).unwrap_or_default();
    let password = [Some(variable.as_str()), jaas.get("password"), file.get("sasl.password")];
    let password = password.into_iter().flatten().find(|text| !text.is_empty()).map(str::to_owned);
    let token_url = file.get(TOKEN_URL).filter(|_| has_token);
    let token_file = token_url.and_then(|url| url::Url::parse(url).ok().filter(|url| url.scheme() == "file"));
    let path = match (&flags.sasl_password_file, password, token_file.and_then(|url| url.to_file_path().ok())) {
        (Some(path), ..) => path.clone(),
        (_, Some(password), _) => return Ok(Login::new(mechanism, user, move || Ok(password.clone()))),
        (.., Some(path)) => path,
        _ => bail!("{mechanism} needs --sasl-password-file or the variable {PASSWORD_VARIABLE}"),
    };
    let first = read_password(&path)?;
    if first.is_empty() || (!has_token && first.trim() != first) {
        eprintln!("warning: {} is empty, or has spaces that count as part of the password", path.display());
    }
    // A token in a file may be renewed, but a pipe can be read only once.
    Ok(Login::new(mechanism, user, move || if path.is_file() { read_password(&path) } else { Ok(first.clone()) }))
}

pub fn read_password(path: &Path) -> io::Result<String> {
    let password = File::open(path).and_then(|file| password_from(file, "password"));
    password.map_err(|e| io::Error::other(format!("cannot read {}: {e}", path.display())))
}

/// Only a terminal gets the prompt.
pub fn password_from(mut source: impl Read + AsFd, prompt: &str) -> io::Result<String> {
    let mut bytes = Vec::new();
    if source.as_fd().is_terminal() {
        bytes = prompt::read_hidden(source, prompt)?;
    } else {
        source.read_to_end(&mut bytes)?;
    }
    let text = input::decode(&bytes).ok_or_else(|| io::Error::other("the password must be text in UTF-8"))?;
    Ok(without_line_ends(&text))
}

/// Also removes blank lines at the end. Spaces in the same line may be part of a password.
fn without_line_ends(text: &str) -> String {
    let (visible, blank) = text.split_at(text.trim_end().len());
    visible.to_owned() + blank.split(['\r', '\n']).next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::fixtures::{KEY, STORE, bytes, path};

    #[test]
    fn the_properties_of_java_and_librdkafka_open_keys_with_passwords() {
        let [trust, jks, pkcs12, pem] = ["openssl-trust.p12", "keytool.jks", "two-passwords.p12", "pkcs8.pem"]
            .map(|name| path(name).display().to_string());
        let inline = |line_end| {
            let text = String::from_utf8(bytes("pkcs8.pem")).unwrap().replace('\n', line_end);
            format!("ssl.keystore.key={text}\nssl.keystore.certificate.chain={text}")
        };
        for own in [
            format!("ssl.keystore.location={jks}\nssl.keystore.password={STORE}"),
            format!("ssl.keystore.location={pkcs12}\nssl.keystore.password={STORE}\nssl.keystore.type=JKS"),
            format!("ssl.certificate.location={pem}\nssl.key.location={pem}"),
            inline(" \\\n  "),
            inline("\\\n"),
        ] {
            let load = |key: &str| {
                let trusted = format!("ssl.truststore.location={trust}\nssl.truststore.password={STORE}");
                let file = Properties::parse(&format!("{trusted}\nssl.key.password={key}\n{own}")).unwrap();
                tls(&ClientSecurityArgs::default(), &file)
            };
            assert!(load(KEY).unwrap().client_auth_cert_resolver.has_certs());
            assert!(load("other").unwrap_err().to_string().ends_with("the password of the key is wrong"));
        }
    }
}
