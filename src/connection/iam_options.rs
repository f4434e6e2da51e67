//! The properties with which AWS's library for Java logs in to Amazon MSK.

use anyhow::{bail, ensure};

use super::properties::Properties;

const OPTIONS: [&str; 5] = ["awsRoleArn", "awsRoleSessionName", "awsRoleExternalId", "awsStsRegion", "awsProfileName"];
const HANDLER_KEYS: [&str; 2] = ["sasl.login.callback.handler.class", "sasl.client.callback.handler.class"];

#[derive(Debug, Clone, PartialEq)]
pub struct IamOptions {
    pub role_arn: Option<String>,
    pub session_name: Option<String>,
    pub external_id: Option<String>,
    pub sts_region: Option<String>,
    pub profile: Option<String>,
}

impl IamOptions {
    /// `None` for another kind of login.
    pub fn of(file: &Properties, has_tls: bool) -> anyhow::Result<Option<IamOptions>> {
        let mechanism =
            file.get("sasl.mechanism").or(file.get("sasl.mechanisms")).unwrap_or_default().to_ascii_uppercase();
        let has_handler =
            HANDLER_KEYS.iter().any(|key| file.get(key).is_some_and(|of| of.starts_with("software.amazon.msk.")));
        if mechanism != "AWS_MSK_IAM" && !(mechanism == "OAUTHBEARER" && has_handler) {
            return Ok(None);
        }
        ensure!(has_tls, "a login with IAM needs security.protocol=SASL_SSL");
        if let Some(key) = file.keys().find(|key| OPTIONS.iter().any(|option| option.eq_ignore_ascii_case(key))) {
            bail!("{key} must be a part of sasl.jaas.config: end the line before it with a backslash");
        }
        let jaas = file.get("sasl.jaas.config").map(Properties::parse_jaas).transpose()?.unwrap_or_default();
        if let Some(unknown) = jaas.keys().find(|key| !OPTIONS.iter().any(|known| known.eq_ignore_ascii_case(key))) {
            bail!("sasl.jaas.config has the option {unknown:?}, but a login with IAM has only {}", OPTIONS.join(", "));
        }
        let [role_arn, session_name, external_id, sts_region, profile] =
            OPTIONS.map(|name| jaas.get(&name.to_ascii_lowercase()).map(|value| value.trim().to_owned()));
        let needs_role = session_name.is_some() || external_id.is_some() || jaas.keys().any(|key| key == "awsrolearn");
        ensure!(
            role_arn.is_some() || !needs_role,
            "sasl.jaas.config has options of a role, but no value for awsRoleArn"
        );
        Ok(Some(IamOptions { role_arn, session_name, external_id, sts_region, profile }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_of_the_guide_are_accepted_and_other_options_are_refused() {
        let parse = |text: &str| IamOptions::of(&Properties::parse(text).unwrap(), true);
        let with = |options: &str| {
            parse(&format!("sasl.mechanism=AWS_MSK_IAM\nsasl.jaas.config=a.Module required {options};"))
        };
        assert_eq!(with("awsRoleArn=\"arn:r\"").unwrap().unwrap().role_arn.as_deref(), Some("arn:r"));
        let handler =
            "sasl.login.callback.handler.class=software.amazon.msk.auth.iam.IAMOAuthBearerLoginCallbackHandler";
        assert_eq!(parse(&format!("sasl.mechanism=OAUTHBEARER\n{handler}")).unwrap(), with("").unwrap());
        assert!(parse("sasl.mechanism=AWS_MSK_IAM\nsasl.jaas.config=a.Module required\n  awsRoleArn=r;").is_err());
        assert_eq!(parse("sasl.mechanism=OAUTHBEARER").unwrap(), None);
        assert!(
            ["awsRoleAccessKeyId=a", "awsRoleArn=\"\"", "awsRoleExternalId=a"]
                .iter()
                .all(|options| with(options).is_err())
        );
        assert!(IamOptions::of(&Properties::parse("sasl.mechanism=AWS_MSK_IAM").unwrap(), false).is_err());
    }
}
