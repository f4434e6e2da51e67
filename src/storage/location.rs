//! The URL of a store. Errors do not contain the whole URL or values of unknown parameters, which may be secrets.

use std::collections::BTreeMap;
use std::path::PathBuf;

use milepost_base::config::mistakes;
use milepost_types::input;
use url::Url;

use crate::ObjectKey;
use crate::cloud::{CloudConfig, Provider};
use crate::s3::S3Config;

const NO_CREDENTIALS: &str = "credentials belong in the environment, not in the URL";
const PARAMETERS: &str = "parameters begin with ? and are separated by &, as s3://bucket?region=NAME&endpoint=URL";

#[derive(Debug)]
pub enum Location {
    S3(S3Config),
    Cloud(CloudConfig),
    Directory(PathBuf),
    Memory,
}

pub fn locate(url: &Url) -> Result<Location, String> {
    if has_credentials(url) {
        return Err(NO_CREDENTIALS.to_owned());
    }
    match url.scheme() {
        "s3" => s3_location(url),
        "gs" => cloud_location(url, &Parameters::of(url, &["endpoint", "proxy"])?, Provider::Gcs),
        "az" => {
            let parameters = Parameters::of(url, &["account", "endpoint", "proxy"])?;
            let account = parameters.get("account").ok_or("the URL needs the storage account: ?account=NAME")?;
            // It becomes a part of the host name.
            if !(3..=24).contains(&account.len()) || !account.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
                return Err("the account must be a name of 3 to 24 letters and digits".to_owned());
            }
            cloud_location(url, &parameters, Provider::Azure { account: account.to_ascii_lowercase() })
        }
        "file" => {
            Parameters::of(url, &[])?;
            url.to_file_path().map(Location::Directory).map_err(|()| format!("{url} is not a local directory"))
        }
        "memory" => Parameters::of(url, &[]).map(|_| Location::Memory),
        other => Err(format!("unknown scheme {other:?}: use s3, gs, az, file or memory")),
    }
}

fn has_credentials(url: &Url) -> bool {
    !url.username().is_empty() || url.password().is_some()
}

fn s3_location(url: &Url) -> Result<Location, String> {
    let (bucket, prefix) = bucket_and_prefix(url)?;
    let parameters = Parameters::of(url, &["endpoint", "region", "sse", "kms_key", "addressing", "proxy"])?;
    let sse = |algorithm: &str| ("x-amz-server-side-encryption", algorithm.to_owned());
    let encryption_headers = match (parameters.one_of("sse", &["AES256", "aws:kms"])?, parameters.get("kms_key")) {
        (algorithm, None) => algorithm.map(sse).into_iter().collect(),
        (Some("AES256"), Some(_)) => return Err("kms_key needs sse=aws:kms".to_owned()),
        (_, Some(key)) if key.is_empty() || !key.bytes().all(|byte| byte.is_ascii_graphic()) => {
            return Err("kms_key must be the id, alias or ARN of a key".to_owned());
        }
        (_, Some(key)) => vec![sse("aws:kms"), ("x-amz-server-side-encryption-aws-kms-key-id", key)],
    };
    let has_bucket_in_path = parameters.one_of("addressing", &["path", "virtual"])?.map(|style| style == "path");
    Ok(Location::S3(S3Config {
        bucket,
        prefix,
        endpoint: parameters.endpoint()?,
        region: parameters.region()?,
        credentials: None,
        encryption_headers,
        has_bucket_in_path,
        uses_proxy: parameters.uses_proxy()?,
    }))
}

fn cloud_location(url: &Url, parameters: &Parameters, provider: Provider) -> Result<Location, String> {
    let (bucket, prefix) = bucket_and_prefix(url)?;
    let endpoint = parameters.endpoint()?.map(|endpoint| endpoint.trim_end_matches('/').to_owned());
    if endpoint.as_ref().is_some_and(|endpoint| endpoint.contains('#')) {
        return Err(format!("the endpoint has no fragment; {NO_CREDENTIALS}"));
    }
    Ok(Location::Cloud(CloudConfig { provider, bucket, prefix, endpoint, uses_proxy: parameters.uses_proxy()? }))
}

fn bucket_and_prefix(url: &Url) -> Result<(String, String), String> {
    // A key with a slash in its secret is parsed as host, port and path.
    if url.port().is_some() {
        return Err(format!("a bucket has no port: use the parameter endpoint; {NO_CREDENTIALS}"));
    }
    let bucket = url.host_str().ok_or("the URL has no bucket")?;
    if bucket.contains('=') {
        return Err(PARAMETERS.to_owned());
    }
    let prefix = url.path().trim_matches('/');
    if !prefix.is_empty() && ObjectKey::parse(prefix).is_err() {
        return Err(format!("{prefix:?} is not a valid prefix"));
    }
    Ok((bucket.to_owned(), prefix.to_owned()))
}

struct Parameters(BTreeMap<String, String>);

impl Parameters {
    fn of(url: &Url, known: &[&str]) -> Result<Parameters, String> {
        let mut parameters = BTreeMap::new();
        for (name, value) in url.query_pairs().into_owned() {
            if !known.contains(&&*name) {
                let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
                return Err(format!("unknown parameter {name:?} in the URL: {}:// has {known}", url.scheme()));
            }
            if parameters.insert(name.clone(), value).is_some() {
                return Err(format!("parameter {name:?} appears twice in the URL"));
            }
        }
        Ok(Parameters(parameters))
    }

    fn get(&self, name: &str) -> Option<String> {
        self.0.get(name).map(|value| input::trim(value).to_owned())
    }

    fn one_of(&self, name: &str, values: &[&'static str]) -> Result<Option<&'static str>, String> {
        let Some(given) = self.0.get(name) else { return Ok(None) };
        let value = values.iter().find(|value| value.eq_ignore_ascii_case(given.trim()));
        value.map(|value| Some(*value)).ok_or_else(|| format!("parameter {name:?} must be {}", values.join(" or ")))
    }

    fn region(&self) -> Result<Option<String>, String> {
        let Some(region) = self.get("region") else { return Ok(None) };
        // Other servers than those of AWS may ignore the region.
        if self.get("endpoint").is_some() {
            return Ok(Some(region));
        }
        if region.contains('=') {
            return Err(PARAMETERS.to_owned());
        }
        mistakes::of_region(&region).filter(|_| !mistakes::has_endpoint_variable()).map_or(Ok(Some(region)), Err)
    }

    fn uses_proxy(&self) -> Result<bool, String> {
        Ok(self.one_of("proxy", &["env"])?.is_some())
    }

    fn endpoint(&self) -> Result<Option<String>, String> {
        let Some(endpoint) = self.get("endpoint") else { return Ok(None) };
        let parsed = Url::parse(&endpoint).map_err(|e| format!("the endpoint is not a URL: {e}"))?;
        if has_credentials(&parsed) {
            return Err(NO_CREDENTIALS.to_owned());
        }
        if !matches!(parsed.scheme(), "http" | "https") || parsed.host().is_none() {
            return Err(format!("the endpoint is not an http or https URL, but {}", parsed.scheme()));
        }
        if parsed.query().is_some() {
            return Err(format!("the endpoint has no query: {PARAMETERS}; {NO_CREDENTIALS}"));
        }
        Ok(Some(endpoint))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse(url: &str) -> Result<Location, String> {
        locate(&Url::parse(url).map_err(|e| e.to_string())?)
    }

    fn parse_s3(url: &str) -> S3Config {
        let Ok(Location::S3(config)) = parse(url) else { panic!("{url}") };
        config
    }

    #[test]
    fn an_s3_url_holds_bucket_prefix_endpoint_and_region() {
        let config = parse_s3("s3://records/a/b?endpoint=http://127.0.0.1:9000&region=eu-west-1");
        assert_eq!(config.bucket, "records");
        assert_eq!(config.prefix, "a/b");
        assert_eq!(config.endpoint.as_deref(), Some("http://127.0.0.1:9000"));
        assert_eq!(config.region.as_deref(), Some("eu-west-1"));
        assert_eq!(parse_s3("s3://records").prefix, "");
    }

    #[test]
    fn encryption_is_off_by_default_and_a_key_implies_kms() {
        let values = |url| parse_s3(url).encryption_headers.into_iter().map(|(_, value)| value).collect::<Vec<_>>();
        assert!(values("s3://b").is_empty());
        assert_eq!(values("s3://b?sse=aes256"), ["AES256"]);
        assert_eq!(values("s3://b?kms_key=arn:aws:kms:r:1:key/k"), ["aws:kms", "arn:aws:kms:r:1:key/k"]);
    }

    #[test]
    fn the_error_names_the_invalid_part_of_a_url_and_no_secret() {
        let cases = [
            ("s3://b?region=r?endpoint=https://key:secret@h", "separated by &"),
            ("s3://b?region=r;endpoint=https://h", "separated by &"),
            ("s3://b?endpoint=https://h?region=r", "separated by &"),
            ("s3://b&region=r", "separated by &"),
            ("s3://b?region=eu-west-1a", "is a zone: write eu-west-1"),
            ("s3://b?region=euw1-az2", "is a zone"),
            ("s3://b?region=", "the region \"\" is no name"),
            ("s3://b?regoin=x", "regoin"),
            ("s3://b?region=x&region=y", "region"),
            ("s3://b?endpoint=ftp://x", "ftp"),
            ("s3://b?endpoint=host", "endpoint"),
            ("s3://b?endpoint=https://key:secret@host", "credentials"),
            ("s3://key:12/secret@b", "credentials"),
            ("s3://b/a//b", "a//b"),
            ("s3://b?sse=secret", "AES256 or aws:kms"),
            ("s3://b?sse=AES256&kms_key=k", "aws:kms"),
            ("s3://b?kms_key=a%0Ab", "kms_key"),
            ("s3://b?addressing=host", "path or virtual"),
            ("gs://b?proxy=http://user:secret@proxy", "env"),
            ("gs://b?region=r", "endpoint, proxy"),
            ("gs:///prefix", "bucket"),
            ("az://c", "account="),
            ("az://c?account=other.host/", "letters and digits"),
            ("az://c?account=name&sig=secret", "sig"),
            ("az://c?account=name&endpoint=https://host/?sig=secret", "credentials"),
        ];
        for (url, invalid_part) in cases {
            let error = parse(url).unwrap_err();
            assert!(error.contains(invalid_part) && !error.contains("secret"), "{url}: {error}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]
        #[test]
        fn any_url_is_accepted_or_refused_in_one_line(
            url in "(s3|gs|az|file)://.{0,8}\\?((endpoint|account|sse|kms_key|proxy|%0A)=(http://|%0A)?.{0,6}&){0,3}"
        ) {
            prop_assert!(parse(&url).err().is_none_or(|error| !error.contains('\n')));
        }
    }
}
