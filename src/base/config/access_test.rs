//! The settings for passwords of keystores, proxies and tokens of the console.

use super::PasswordFiles;
use super::config_test::load;
use super::text::SettingText;

const PROXIES: &str = "MILEPOST_CONSOLE_TRUSTED_PROXIES";

#[test]
fn a_listener_overrides_flags_which_override_variables_and_the_file() {
    let file = "listeners = 'A://h:1,B://h:2'\nlistener_security_protocol_map = 'A:SSL,B:SSL'\nssl_keystore_location = 'k'\n\
                ssl_keystore_password_file = 'file'\nssl_key_password_file = 'file'\nssl_truststore_password_file = 'file'\n\
                [listener_name.b]\nssl_keystore_password_file = 'own'";
    let variables = [
        ("MILEPOST_SSL_KEYSTORE_PASSWORD_FILE", "variable"),
        ("MILEPOST_SSL_KEY_PASSWORD_FILE", "variable\r"),
        ("MILEPOST_SSL_TRUSTSTORE_PASSWORD_FILE", ""),
    ];
    let config = load(&["--ssl-keystore-password-file=flag"], &variables, Some(file)).unwrap();
    assert!(config.ignored_environment.is_empty());
    for (listener, first) in config.client_listeners.into_iter().zip(["flag", "own"]) {
        let PasswordFiles { keystore, key, truststore } = listener.tls.unwrap().password_files;
        assert_eq!([keystore, key, truststore], [first, "variable", "file"].map(|path| Some(path.into())));
    }
}

#[test]
fn a_password_in_the_file_is_refused_with_the_setting_to_use() {
    for line in ["ssl.key.password = '1234567'", "ssl_key_password = '1234567'", "ssl_key_password_file = 1234567"] {
        let error = load(&[], &[], Some(line)).unwrap_err().to_string();
        assert!(error.contains("ssl_key_password_file") && !error.contains("1234567"), "{error}");
    }
}

#[test]
fn trusted_proxies_are_a_list_in_each_source() {
    let file = Some("console_trusted_proxies = ['10.0.0.0/8', '::1']");
    let proxies = |flags, variable| load(flags, &[(PROXIES, variable)], file).unwrap().console_trusted_proxies.text();
    assert_eq!(proxies(&[], " "), "10.0.0.0/8,::1/128");
    assert_eq!(proxies(&[], "10.0.0.1, ::ffff:10.0.0.2,"), "10.0.0.1/32,10.0.0.2/32");
    let flags = ["--console-trusted-proxies=10.0.0.3", "--console-trusted-proxies=10.0.0.4"];
    assert_eq!(proxies(&flags, "10.0.0.1"), "10.0.0.3/32,10.0.0.4/32");
}

#[test]
fn a_listener_can_have_its_own_balancers_or_none() {
    let file = "listeners = 'A://h:1,B://h:2,C://h:3'\nlistener_security_protocol_map = 'A:PLAINTEXT,B:PLAINTEXT,C:PLAINTEXT'\n\
                proxy_protocol_from = '10.0.0.1'\n[listener_name.b]\nproxy_protocol_from = '10.2.0.0/16'\n\
                [listener_name.c]\nproxy_protocol_from = []";
    let listeners = load(&[], &[], Some(file)).unwrap().client_listeners;
    let balancers = Vec::from_iter(listeners.iter().map(|listener| listener.proxy_protocol_from.text()));
    assert_eq!(balancers, ["10.0.0.1/32", "10.2.0.0/16", ""]);
}

#[test]
fn a_listener_without_tokens_causes_a_warning() {
    let flags = ["--console-login=true", "--allow-login-without-tls=true"];
    let warnings = load(&flags, &[], Some("console_token_listener = 'plaintext'")).unwrap().warnings();
    assert!(warnings.iter().any(|line| line.starts_with("console_token_listener") && line.contains("OAUTHBEARER")));
}

#[test]
fn what_is_no_network_of_proxies_is_refused() {
    for value in ["ingress", "*", "10.0.0.1:80", "10.0.0.0/33", "0.0.0.0/0", "::ffff:10.0.0.0/104"] {
        assert!(load(&[], &[(PROXIES, value)], None).unwrap_err().to_string().contains(PROXIES), "{value}");
        let file = format!("console_trusted_proxies = '{value}'");
        assert!(load(&[], &[], Some(&file)).unwrap_err().to_string().contains("console_trusted_proxies"), "{value}");
    }
}
