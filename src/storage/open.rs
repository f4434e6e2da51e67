use std::path::PathBuf;
use std::sync::Arc;

use url::Url;

use crate::config::StoreUrls;
use crate::storage::zonal::{ZonalStore, ZoneBucket};
use crate::storage::{
    ClassRouter, CountedStore, DirectoryStore, InMemoryStore, ObjectKey, ObjectStore, S3Store, StorageError, s3,
};

const NO_CREDENTIALS: &str = "credentials belong in the environment, not in the URL";

/// Opens all stores of a cluster as one store, and counts the requests to each. Reads prefer the bucket of `zone`.
///
/// # Errors
/// As for [`open_store`].
pub async fn open_cluster_store(urls: &StoreUrls, zone: Option<&str>) -> Result<Arc<dyn ObjectStore>, StorageError> {
    let regional = match &urls.regional {
        Some(url) => Some(open_counted(url.as_str()).await?),
        None => None,
    };
    let mut buckets = Vec::with_capacity(urls.zonal.len());
    for (zone, url) in &urls.zonal {
        buckets.push(ZoneBucket { zone: zone.clone(), store: open_counted(url.as_str()).await? });
    }
    match regional {
        Some(regional) if buckets.is_empty() => Ok(regional),
        regional => Ok(Arc::new(ClassRouter::new(regional, ZonalStore::new(buckets, zone)))),
    }
}

async fn open_counted(url: &str) -> Result<Arc<dyn ObjectStore>, StorageError> {
    Ok(Arc::new(CountedStore::new(open_store(url).await?)))
}

/// Opens a store by its URL:
///
/// - `s3://bucket/prefix?endpoint=http://host:port&region=name` (both optional; credentials come from the usual AWS
///   chain; with an endpoint the bucket goes into the path),
/// - `file:///directory`,
/// - `memory://`, lost when the process ends.
///
/// # Errors
/// [`StorageError::Refused`] names the invalid part of the URL.
pub async fn open_store(url: &str) -> Result<Arc<dyn ObjectStore>, StorageError> {
    let refused = |reason: String| StorageError::refused("open", reason);
    // Errors do not contain the whole URL, because there may be a password in it.
    let parsed = Url::parse(url).map_err(|e| refused(format!("this is not a URL: {e}")))?;
    Ok(match locate(&parsed).map_err(refused)? {
        Location::S3(config) => Arc::new(S3Store::open(config).await?),
        Location::Directory(path) => Arc::new(DirectoryStore::open(path).await?),
        Location::Memory => Arc::new(InMemoryStore::new()),
    })
}

/// Checks a URL as [`open_store`] does, without using the store.
///
/// # Errors
/// The reason names the invalid part of the URL.
pub fn check_store_url(url: &Url) -> Result<(), String> {
    locate(url).map(drop)
}

enum Location {
    S3(s3::S3Config),
    Directory(PathBuf),
    Memory,
}

fn locate(url: &Url) -> Result<Location, String> {
    if has_credentials(url) {
        return Err(NO_CREDENTIALS.to_owned());
    }
    match url.scheme() {
        "s3" => s3_config(url).map(Location::S3),
        "file" => {
            no_query(url)?;
            url.to_file_path().map(Location::Directory).map_err(|()| format!("{url} is not a local directory"))
        }
        "memory" => no_query(url).map(|()| Location::Memory),
        other => Err(format!("unknown scheme {other:?}: use s3, file or memory")),
    }
}

fn has_credentials(url: &Url) -> bool {
    !url.username().is_empty() || url.password().is_some()
}

fn s3_config(url: &Url) -> Result<s3::S3Config, String> {
    // A key with a slash in its secret is parsed as host, port and path.
    if url.port().is_some() {
        return Err(format!("a bucket has no port: use the parameter endpoint; {NO_CREDENTIALS}"));
    }
    let bucket = url.host_str().ok_or("the URL has no bucket")?.to_owned();
    let prefix = url.path().trim_matches('/');
    if !prefix.is_empty() && ObjectKey::parse(prefix).is_err() {
        return Err(format!("{prefix:?} is not a valid prefix"));
    }
    let prefix = prefix.to_owned();
    let mut config = s3::S3Config { bucket, prefix, endpoint: None, region: None, credentials: None };
    for (name, value) in url.query_pairs() {
        let field = match &*name {
            "endpoint" => &mut config.endpoint,
            "region" => &mut config.region,
            _ => return Err(format!("unknown parameter {name:?} in the URL")),
        };
        if field.replace(value.into_owned()).is_some() {
            return Err(format!("parameter {name:?} appears twice in the URL"));
        }
    }
    if let Some(endpoint) = &config.endpoint {
        let parsed = Url::parse(endpoint).map_err(|e| format!("the endpoint is not a URL: {e}"))?;
        if has_credentials(&parsed) {
            return Err(NO_CREDENTIALS.to_owned());
        }
        if !matches!(parsed.scheme(), "http" | "https") || parsed.host().is_none() {
            return Err(format!("the endpoint is not an http or https URL, but {}", parsed.scheme()));
        }
    }
    Ok(config)
}

fn no_query(url: &Url) -> Result<(), String> {
    match url.query_pairs().next() {
        None => Ok(()),
        Some((name, _)) => Err(format!("unknown parameter {name:?} in the URL")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(url: &str) -> Result<s3::S3Config, String> {
        s3_config(&Url::parse(url).unwrap())
    }

    #[test]
    fn an_s3_url_holds_bucket_prefix_endpoint_and_region() {
        let config = parse("s3://records/a/b?endpoint=http://127.0.0.1:9000&region=eu-west-1").unwrap();
        assert_eq!(config.bucket, "records");
        assert_eq!(config.prefix, "a/b");
        assert_eq!(config.endpoint.as_deref(), Some("http://127.0.0.1:9000"));
        assert_eq!(config.region.as_deref(), Some("eu-west-1"));
        assert_eq!(parse("s3://records").unwrap().prefix, "");
    }

    #[test]
    fn the_error_names_the_invalid_part_of_an_s3_url() {
        let cases = [
            ("s3://b?regoin=x", "regoin"),
            ("s3://b?region=x&region=y", "region"),
            ("s3://b?endpoint=ftp://x", "ftp"),
            ("s3://b?endpoint=host", "endpoint"),
            ("s3://b?endpoint=https://key:secret@host", "credentials"),
            ("s3://key:12/secret@b", "credentials"),
            ("s3://b/a//b", "a//b"),
        ];
        for (url, invalid_part) in cases {
            assert!(parse(url).unwrap_err().contains(invalid_part), "{url}");
        }
    }

    #[tokio::test]
    async fn invalid_urls_are_refused() {
        for url in ["", "bucket", "gs://b", "memory://?x=1", "file:///tmp?y=2", "s3://", "s3://key:secret@bucket"] {
            assert!(matches!(open_store(url).await, Err(StorageError::Refused { .. })), "{url:?}");
        }
        open_store("memory://").await.unwrap();
    }
}
