//! The cluster marker, `milepost.json`: records which cluster owns a store. It is written once, when a cluster first
//! uses the store; another cluster that finds it there must not start. If there are several buckets, each of them holds
//! a copy.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};

use crate::retry::{Backoff, with_deadline, with_retries};
use crate::{BucketRef, ObjectPaths, ObjectStore, StorageError, buckets, paths};

/// Version of the format of all objects in the store.
pub const FORMAT: u32 = 2;

/// The incarnation of a cluster that has never been restored.
pub const INCARNATION_FIRST: u32 = 1;

const READ_ATTEMPTS_MAX: u32 = 8;

/// How long to wait for the remaining buckets after enough others have responded.
pub(super) const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterMarker {
    pub cluster_id: String,
    /// [`INCARNATION_FIRST`], incremented by each restore of the cluster into its bucket.
    pub incarnation: u32,
    pub format: u32,
    /// The data directory that claimed the store. If several directories try to create the same cluster, only this one
    /// may.
    #[serde(rename = "founder")]
    pub directory_id: String,
    /// Internal address of the broker that created the cluster. The others join through it until a seed has joined.
    pub address: String,
}

impl ClusterMarker {
    /// # Errors
    /// [`StorageError::Refused`] if the cluster id is invalid.
    pub fn paths(&self) -> Result<ObjectPaths, StorageError> {
        ObjectPaths::new(&self.cluster_id, self.incarnation)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClaimResult {
    /// This data directory owns the store, since this call or since an earlier one with a lost response.
    Claimed(ClusterMarker),
    /// Another data directory claimed the store first, possibly for the same cluster id.
    AlreadyClaimed(ClusterMarker),
}

/// Claims the store for a cluster; retries until the result is certain or the deadline has passed. The same data
/// directory may repeat the call, also after an error: the earlier claim may have taken effect, or still may. If there
/// are several buckets, the first one decides, and the claim counts once a majority has it.
///
/// # Errors
/// [`StorageError::Refused`] if the cluster id is invalid, if the store has another format, or if only some of
/// the buckets belong to another cluster; [`StorageError::Corrupt`] if the marker cannot be parsed.
pub async fn claim(
    store: &dyn ObjectStore,
    cluster_id: &str,
    directory_id: &str,
    address: &str,
    deadline: Instant,
) -> Result<ClaimResult, StorageError> {
    let marker = ClusterMarker {
        cluster_id: cluster_id.to_owned(),
        incarnation: INCARNATION_FIRST,
        format: FORMAT,
        directory_id: directory_id.to_owned(),
        address: address.to_owned(),
    };
    marker.paths()?;
    let buckets = buckets(store);
    match claim_bucket(&buckets[0], &marker, deadline).await? {
        ClaimResult::Claimed(marker) => {
            replicate(store, &marker, deadline).await?;
            Ok(ClaimResult::Claimed(marker))
        }
        // The other buckets may lack the marker: its directory may have failed before it wrote them.
        already_claimed => Ok(already_claimed),
    }
}

/// Writes the marker to every bucket that has none. Returns when a majority has it and the others have responded or
/// timed out.
///
/// # Errors
/// As for [`claim`]; also [`StorageError::Refused`] if a bucket belongs to another cluster.
pub async fn replicate(store: &dyn ObjectStore, marker: &ClusterMarker, deadline: Instant) -> Result<(), StorageError> {
    let buckets = buckets(store);
    let mut claims: FuturesUnordered<_> =
        buckets.iter().map(|bucket| async move { (bucket, claim_bucket(bucket, marker, deadline).await) }).collect();
    let mut copies = 0;
    let mut last_error = None;
    let mut wait_until = deadline;
    while let Ok(Some((bucket, result))) = timeout_at(wait_until, claims.next()).await {
        match result {
            Ok(ClaimResult::Claimed(_)) => copies += 1,
            Ok(ClaimResult::AlreadyClaimed(other)) => return Err(mismatch(bucket, &other, marker)),
            Err(error) if error.is_transient() || bucket.is_refusing_zone(&error) => last_error = Some(error),
            Err(error) => return Err(error),
        }
        if copies > buckets.len() / 2 {
            wait_until = wait_until.min(Instant::now() + STRAGGLER_TIMEOUT);
        }
    }
    match last_error {
        _ if copies > buckets.len() / 2 => Ok(()),
        Some(error) => Err(error),
        None => Err(StorageError::outcome_unknown("claim", "no response in time")),
    }
}

async fn claim_bucket(
    bucket: &BucketRef<'_>,
    marker: &ClusterMarker,
    deadline: Instant,
) -> Result<ClaimResult, StorageError> {
    let json = Bytes::from(serde_json::to_vec_pretty(marker).expect("a marker is always valid JSON"));
    let key = paths::marker_key();
    let mut backoff = Backoff::default();
    loop {
        let put = bucket.store.put_if_absent(&key, json.clone().into());
        match with_deadline("claim", deadline, put).await.map_err(|e| bucket.annotate_error(e)) {
            Ok(()) => return Ok(ClaimResult::Claimed(marker.clone())),
            Err(StorageError::AlreadyExists { .. }) => {
                let found = read_bucket(bucket, deadline).await?;
                // The address may have changed since the claim.
                let is_ours = (&found.cluster_id, &found.directory_id) == (&marker.cluster_id, &marker.directory_id);
                return Ok(if is_ours { ClaimResult::Claimed(found) } else { ClaimResult::AlreadyClaimed(found) });
            }
            Err(error) if error.is_transient() => {
                if !backoff.wait(deadline).await {
                    return Err(error);
                }
            }
            Err(error) => return Err(error),
        }
    }
}

/// Reads the marker from any bucket. Only the directory that won the first bucket writes to the others, so one copy is
/// enough, and unavailable buckets are not waited for. But "not found" needs a response from every bucket: no cluster
/// is created while an unavailable bucket may hold the marker of another.
///
/// # Errors
/// [`StorageError::NotFound`] if the store is unclaimed; [`StorageError::Refused`] if buckets belong to different
/// clusters.
pub async fn read(store: &dyn ObjectStore, deadline: Instant) -> Result<ClusterMarker, StorageError> {
    let buckets = buckets(store);
    let mut reads: FuturesUnordered<_> =
        buckets.iter().map(|bucket| async move { (bucket, read_bucket(bucket, deadline).await) }).collect();
    let mut found: Option<ClusterMarker> = None;
    let mut last_error = None;
    let mut wait_until = deadline;
    loop {
        match timeout_at(wait_until, reads.next()).await {
            Ok(Some((bucket, Ok(marker)))) => match &found {
                Some(first) if *first != marker => return Err(mismatch(bucket, &marker, first)),
                _ => {
                    found = Some(marker);
                    wait_until = wait_until.min(Instant::now() + STRAGGLER_TIMEOUT);
                }
            },
            Ok(Some((_, Err(StorageError::NotFound { .. })))) => {}
            Ok(Some((bucket, Err(error)))) if error.is_transient() || bucket.is_refusing_zone(&error) => {
                last_error = Some(error);
            }
            Ok(Some((_, Err(error)))) => return Err(error),
            Ok(None) => break,
            Err(_) => {
                last_error =
                    last_error.or_else(|| Some(StorageError::outcome_unknown("marker", "no response in time")));
                break;
            }
        }
    }
    let not_found = StorageError::NotFound { key: paths::marker_key() };
    found.ok_or(last_error.unwrap_or(not_found))
}

fn mismatch(bucket: &BucketRef<'_>, found: &ClusterMarker, expected: &ClusterMarker) -> StorageError {
    let here = (&found.cluster_id, &found.directory_id);
    let elsewhere = (&expected.cluster_id, &expected.directory_id);
    let reason = format!("belongs to cluster {here:?}, other buckets to {elsewhere:?}");
    bucket.annotate_error(StorageError::refused("marker", reason))
}

async fn read_bucket(bucket: &BucketRef<'_>, deadline: Instant) -> Result<ClusterMarker, StorageError> {
    let key = paths::marker_key();
    let json = with_retries("marker", READ_ATTEMPTS_MAX, deadline, || bucket.store.get(&key)).await;
    let json = json.map_err(|e| bucket.annotate_error(e))?;
    // Check the format first: a newer one may have fields that this version does not support.
    #[derive(Deserialize)]
    struct FormatField {
        format: u32,
    }
    let corrupt = |e: serde_json::Error| StorageError::corrupt(&key, e);
    let FormatField { format } = serde_json::from_slice(&json).map_err(corrupt)?;
    if format != FORMAT {
        let mut reason = format!("the store has format {format}, this version supports {FORMAT}");
        if format < FORMAT {
            reason += ". It was written by a build without format levels, such as commit 586fbfd: keep it, run it with \
                       that build, and copy its topics to a new cluster with `milepost mirror create`. \
                       \"Data of 586fbfd\" in docs/upgrades.md has the steps";
        }
        return Err(bucket.annotate_error(StorageError::refused("marker", reason)));
    }
    let marker: ClusterMarker = serde_json::from_slice(&json).map_err(corrupt)?;
    marker.paths().map_err(|e| StorageError::corrupt(&key, e))?;
    Ok(marker)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;
    use crate::fault::{FaultyStore, StoreFault};
    use crate::zonal::testing::test_zones;
    use crate::zonal::{ZonalStore, ZoneBucket};
    use crate::{ClassRouter, InMemoryStore};

    fn deadline() -> Instant {
        Instant::now() + Duration::from_secs(30)
    }

    #[tokio::test]
    async fn the_first_directory_to_claim_a_store_owns_it() {
        let store = InMemoryStore::new();
        assert!(matches!(read(&store, deadline()).await, Err(StorageError::NotFound { .. })));
        let claimed = claim(&store, "first", "x", "h:1", deadline()).await.unwrap();
        let ClaimResult::Claimed(marker) = claimed else { panic!("the store is taken") };
        assert_eq!((marker.cluster_id.as_str(), marker.directory_id.as_str()), ("first", "x"));
        assert_eq!(claim(&store, "first", "x", "h:1", deadline()).await.unwrap(), ClaimResult::Claimed(marker.clone()));
        let after_restart = claim(&store, "first", "x", "h:2", deadline()).await.unwrap();
        assert_eq!(after_restart, ClaimResult::Claimed(marker.clone()), "the address may change");
        assert_eq!(
            claim(&store, "first", "y", "h:1", deadline()).await.unwrap(),
            ClaimResult::AlreadyClaimed(marker.clone())
        );
        assert_eq!(
            claim(&store, "second", "x", "h:1", deadline()).await.unwrap(),
            ClaimResult::AlreadyClaimed(marker.clone())
        );
        assert_eq!(read(&store, deadline()).await.unwrap(), marker);
    }

    #[tokio::test]
    async fn a_claim_is_recognised_after_its_response_was_lost() {
        let store = FaultyStore::new(Arc::new(InMemoryStore::new()), 1);
        store.inject_put(StoreFault::LostResponse);
        assert!(matches!(claim(&store, "first", "x", "h:1", deadline()).await.unwrap(), ClaimResult::Claimed(_)));
    }

    #[tokio::test]
    async fn every_bucket_holds_the_marker_and_one_copy_is_enough() {
        let zones = test_zones();
        let router = zones.router();
        let claimed = claim(&router, "first", "x", "h:1", deadline()).await.unwrap();
        let ClaimResult::Claimed(marker) = claimed else { panic!("the store is taken") };
        assert_eq!(
            claim(&router, "first", "y", "h:1", deadline()).await.unwrap(),
            ClaimResult::AlreadyClaimed(marker.clone())
        );
        zones.clear_bucket(0).await;
        zones.inject_fault(1, &StoreFault::Unknown);
        assert_eq!(read(&router, Instant::now() + Duration::from_millis(100)).await.unwrap(), marker);
        zones.buckets[1].clear_faults();
        replicate(&router, &marker, deadline()).await.unwrap();
        assert!(zones.has_object(0, &paths::marker_key()).await);
    }

    #[tokio::test]
    async fn a_missing_marker_is_not_reported_while_a_bucket_is_unavailable() {
        let zones = test_zones();
        let router = zones.router();
        claim(&router, "first", "x", "h:1", deadline()).await.unwrap();
        zones.clear_bucket(0).await;
        zones.clear_bucket(1).await;
        zones.inject_fault(2, &StoreFault::Hang);
        let error = read(&router, Instant::now() + Duration::from_millis(50)).await.unwrap_err();
        assert!(error.is_transient(), "{error}");
    }

    #[tokio::test]
    async fn the_first_bucket_decides_between_concurrent_claims() {
        for _ in 0..20 {
            let zones = test_zones();
            let router = zones.router();
            let directories = ["a", "b", "c", "d"];
            let claims = directories.map(|directory_id| claim(&router, "cluster", directory_id, "h:1", deadline()));
            let claims = futures::future::try_join_all(claims).await.unwrap();
            assert_eq!(claims.iter().filter(|claim| matches!(claim, ClaimResult::Claimed(_))).count(), 1);
            let marker = read(&router, deadline()).await.unwrap();
            for claim in claims {
                let (ClaimResult::Claimed(found) | ClaimResult::AlreadyClaimed(found)) = claim;
                assert_eq!(found, marker);
            }
        }
    }

    #[tokio::test]
    async fn a_claim_without_a_majority_can_only_be_repeated_by_the_same_directory() {
        let zones = test_zones();
        let router = zones.router();
        zones.inject_fault(1, &StoreFault::Retryable);
        zones.inject_fault(2, &StoreFault::Retryable);
        let soon = Instant::now() + Duration::from_millis(50);
        assert!(claim(&router, "first", "x", "h:1", soon).await.unwrap_err().is_transient());
        zones.buckets.iter().for_each(|bucket| bucket.clear_faults());
        assert!(matches!(
            claim(&router, "second", "y", "h:1", deadline()).await.unwrap(),
            ClaimResult::AlreadyClaimed(_)
        ));
        assert!(matches!(claim(&router, "first", "x", "h:1", deadline()).await.unwrap(), ClaimResult::Claimed(_)));
        assert!(zones.has_object(1, &paths::marker_key()).await);
    }

    #[tokio::test]
    async fn buckets_of_different_clusters_are_refused() {
        let one = test_zones();
        let other = test_zones();
        claim(&one.router(), "one", "x", "h:1", deadline()).await.unwrap();
        claim(&other.router(), "other", "y", "h:1", deadline()).await.unwrap();
        let mixed = [&one, &one, &other].map(|zones| zones.zonal.buckets()[2].store.clone());
        let mixed = (1..).zip(mixed).map(|(zone, store)| ZoneBucket { zone: format!("az{zone}"), store }).collect();
        let mixed = ClassRouter::new(None, ZonalStore::new(mixed, None));
        let error = read(&mixed, deadline()).await.unwrap_err();
        assert!(matches!(error, StorageError::Refused { .. }) && error.to_string().contains("other"), "{error}");
    }

    #[tokio::test]
    async fn an_invalid_marker_is_an_error() {
        let no_id = r#"{"cluster_id":"a/b","incarnation":1,"format":2,"founder":"x","address":"h:1"}"#;
        let cases = [r#"{"format":3,"new":true}"#, "{", r#"{"format":2}"#, no_id];
        for json in cases {
            let store = InMemoryStore::new();
            store.put_if_absent(&paths::marker_key(), Bytes::from_static(json.as_bytes()).into()).await.unwrap();
            assert!(read(&store, deadline()).await.is_err(), "{json}");
        }
        assert!(claim(&InMemoryStore::new(), "a/b", "x", "h:1", deadline()).await.is_err());
    }
}
