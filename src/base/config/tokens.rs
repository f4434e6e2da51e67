//! Tokens of clients that authenticate with OAUTHBEARER.

use milepost_security::TokenRules;
use url::Url;

use super::check::{invalid, require};
use super::{ConfigError, ListenerSettings};

/// The tokens that a listener accepts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenConfig {
    /// The public keys of the issuer (JWKS), as an https or file URL.
    pub jwks_url: Url,
    pub rules: TokenRules,
}

impl TokenConfig {
    pub(super) fn new(listener: &str, settings: &ListenerSettings) -> Result<TokenConfig, ConfigError> {
        const JWKS_URL: &str = "sasl_oauthbearer_jwks_endpoint_url";
        let Some(jwks_url) = &settings.sasl_oauthbearer_jwks_endpoint_url else {
            return invalid(JWKS_URL, format!("must be set for OAUTHBEARER on the listener {listener}"));
        };
        let jwks_url = Url::parse(jwks_url).ok().filter(|url| matches!(url.scheme(), "https" | "file"));
        let Some(jwks_url) = jwks_url else { return invalid(JWKS_URL, "must be an https or file URL") };
        // It would be ignored, but logged.
        require(jwks_url.password().is_none(), JWKS_URL, "must not contain a password")?;
        let issuer = settings.sasl_oauthbearer_expected_issuer.clone();
        require(
            issuer.is_some() || settings.sasl_oauthbearer_allow_unverified_issuer == Some(true),
            "sasl_oauthbearer_expected_issuer",
            "must be set for OAUTHBEARER, unless sasl_oauthbearer_allow_unverified_issuer is true",
        )?;
        let audiences = settings.sasl_oauthbearer_expected_audience.clone().unwrap_or_default();
        require(
            !audiences.is_empty() || settings.sasl_oauthbearer_allow_unverified_audience == Some(true),
            "sasl_oauthbearer_expected_audience",
            "must be set for OAUTHBEARER, unless sasl_oauthbearer_allow_unverified_audience is true: otherwise tokens for \
             other services are accepted too",
        )?;
        let claim = |name: &Option<String>, default: &str| name.clone().unwrap_or_else(|| default.to_owned());
        let subject_claim = claim(&settings.sasl_oauthbearer_sub_claim_name, "sub");
        let scope_claim = claim(&settings.sasl_oauthbearer_scope_claim_name, "scope");
        Ok(TokenConfig { jwks_url, rules: TokenRules { issuer, audiences, subject_claim, scope_claim } })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tokens(settings: &str) -> Result<TokenConfig, ConfigError> {
        TokenConfig::new("OUTSIDE", &toml::from_str(settings).unwrap())
    }

    #[test]
    fn issuer_and_audience_are_checked_unless_this_is_disabled() {
        let checked = r#"
            sasl_oauthbearer_jwks_endpoint_url = "https://issuer/keys"
            sasl_oauthbearer_expected_issuer = "https://issuer"
            sasl_oauthbearer_expected_audience = "kafka,logs"
            sasl_oauthbearer_sub_claim_name = "client_id"
        "#;
        let rules = tokens(checked).unwrap().rules;
        assert_eq!((rules.issuer.as_deref(), rules.audiences.len()), (Some("https://issuer"), 2));
        assert_eq!((rules.subject_claim.as_str(), rules.scope_claim.as_str()), ("client_id", "scope"));
        let unchecked = r#"
            sasl_oauthbearer_jwks_endpoint_url = "file:///etc/keys.json"
            sasl_oauthbearer_allow_unverified_issuer = true
            sasl_oauthbearer_allow_unverified_audience = true
        "#;
        let rules = tokens(unchecked).unwrap().rules;
        assert_eq!((rules.issuer, rules.audiences.len()), (None, 0));
    }

    #[test]
    fn missing_settings_are_named() {
        let url = "sasl_oauthbearer_jwks_endpoint_url = \"https://issuer/keys\"";
        let issuer = "sasl_oauthbearer_expected_issuer = \"https://issuer\"";
        for (settings, expected) in [
            (String::new(), "sasl_oauthbearer_jwks_endpoint_url"),
            (url.replace("https:", "http:"), "sasl_oauthbearer_jwks_endpoint_url"),
            (url.replace("https://", ""), "sasl_oauthbearer_jwks_endpoint_url"),
            (url.replace("https://", "https://user:secret@"), "sasl_oauthbearer_jwks_endpoint_url"),
            (url.to_owned(), "sasl_oauthbearer_expected_issuer"),
            (format!("{url}\n{issuer}"), "sasl_oauthbearer_expected_audience"),
        ] {
            let error = tokens(&settings).unwrap_err();
            assert!(matches!(error, ConfigError::Invalid { key, .. } if key == expected), "{settings}: {error}");
        }
    }
}
