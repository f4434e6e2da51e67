use std::sync::Arc;

use milepost_base::config::StoreUrls;
use url::Url;

use crate::cloud::{self, CloudStore};
use crate::http::Observed;
use crate::location::{Location, locate};
use crate::own_threads::on_store_threads;
use crate::zonal::{ZonalStore, ZoneBucket};
use crate::{ClassRouter, CountedStore, DirectoryStore, InMemoryStore, ObjectStore, StorageError, s3};

/// Opens all stores of a cluster as one store, and counts the requests to each. Reads prefer the bucket of `zone`.
///
/// # Errors
/// As for [`open_store`].
pub async fn open_cluster_store(urls: &StoreUrls, zone: Option<&str>) -> Result<Arc<dyn ObjectStore>, StorageError> {
    let regional = match &urls.regional {
        Some(url) => Some(open_counted(url).await?),
        None => None,
    };
    let mut buckets = Vec::with_capacity(urls.zonal.len());
    for (zone, url) in &urls.zonal {
        buckets.push(ZoneBucket { zone: zone.clone(), store: open_counted(url).await? });
    }
    match regional {
        Some(regional) if buckets.is_empty() => Ok(regional),
        regional => Ok(Arc::new(ClassRouter::new(regional, ZonalStore::new(buckets, zone)))),
    }
}

async fn open_counted(url: &Url) -> Result<Arc<dyn ObjectStore>, StorageError> {
    let (store, observed) = open_observed(url).await?;
    Ok(Arc::new(CountedStore::with_observed(store, observed)))
}

/// Opens a store by its URL. Credentials come from the environment; docs/stores.md has all parameters.
///
/// - `s3://bucket/prefix?endpoint=http://host:port&region=name` (both optional),
/// - `gs://bucket/prefix`,
/// - `az://container/prefix?account=name`,
/// - `file:///directory`,
/// - `memory://`, lost when the process ends.
///
/// # Errors
/// [`StorageError::Refused`] names the invalid part of the URL.
pub async fn open_store(url: &str) -> Result<Arc<dyn ObjectStore>, StorageError> {
    // Errors do not contain the whole URL, because there may be a password in it.
    let url = Url::parse(url).map_err(|e| StorageError::refused("open", format!("this is not a URL: {e}")))?;
    Ok(open_observed(&url).await?.0)
}

/// As [`open_store`], but leaves a directory as it is.
pub async fn open_for_reading(url: &Url) -> Result<Arc<dyn ObjectStore>, StorageError> {
    let Ok(Location::Directory(path)) = locate(url) else { return Ok(open_observed(url).await?.0) };
    Ok(Arc::new(DirectoryStore::for_reading(path).map_err(|e| StorageError::refused("open", e))?))
}

async fn open_observed(url: &Url) -> Result<(Arc<dyn ObjectStore>, Arc<Observed>), StorageError> {
    let observed = Arc::new(Observed::new(url.host_str().unwrap_or_default()));
    let store: Arc<dyn ObjectStore> = match locate(url).map_err(|reason| StorageError::refused("open", reason))? {
        Location::S3(config) => on_store_threads(Arc::new(s3::connect(config, observed.clone()).await?)),
        Location::Cloud(config) => {
            on_store_threads(Arc::new(CloudStore::open(config, cloud::environment(), observed.clone()).await?))
        }
        Location::Directory(path) => Arc::new(DirectoryStore::open(path).await?),
        Location::Memory => Arc::new(InMemoryStore::new()),
    };
    Ok((store, observed))
}

/// Checks a URL as [`open_store`] does, without using the store.
///
/// # Errors
/// The reason names the invalid part of the URL.
pub fn check_store_url(url: &Url) -> Result<(), String> {
    locate(url).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn invalid_urls_are_refused() {
        for url in ["", "bucket", "ftp://b", "memory://?x=1", "file:///tmp?y=2", "s3://", "s3://key:secret@bucket"] {
            assert!(matches!(open_store(url).await, Err(StorageError::Refused { .. })), "{url:?}");
        }
        open_store("memory://").await.unwrap();
    }
}
