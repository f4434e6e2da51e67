use std::sync::Arc;

use milepost_storage::InMemoryStore;
use milepost_storage::fault::{FaultGate, FaultyStore, StoreFault};
use milepost_types::BrokerId;
use tokio::time::advance;

use super::*;

struct Directory {
    dir: tempfile::TempDir,
    store: FaultyStore,
}

impl Directory {
    fn new(store: &FaultyStore) -> Directory {
        Directory { dir: tempfile::tempdir().unwrap(), store: store.clone() }
    }

    /// Starts once with the cluster id "c" and no seeds.
    async fn start(&self) -> Result<(DirectoryIdentity, ClusterMarker), JoinError> {
        self.start_as(Some("c")).await
    }

    async fn start_as(&self, cluster_id: Option<&str>) -> Result<(DirectoryIdentity, ClusterMarker), JoinError> {
        self.start_with(cluster_id, &[]).await
    }

    async fn start_with(
        &self,
        cluster_id: Option<&str>,
        seeds: &[String],
    ) -> Result<(DirectoryIdentity, ClusterMarker), JoinError> {
        let registration = RegistrationRequest {
            broker: BrokerId(0),
            host: "h".into(),
            port: 1,
            internal_address: "h:1".into(),
            ..RegistrationRequest::default()
        };
        let store = &self.store;
        let data_dir = self.dir.path();
        let registration = &registration;
        let bootstrap = Bootstrap {
            store,
            store_url: "memory://",
            data_dir,
            seeds,
            registration,
            cluster_id,
            initial_credentials: None,
            tls: None,
            report_wait: &|_| {},
        };
        bootstrap.resolve_identity().await
    }

    fn identity(&self) -> Option<DirectoryIdentity> {
        DirectoryIdentity::load(self.dir.path()).unwrap()
    }

    /// A start that stops after the identity was written and before the marker was.
    async fn fail_to_claim(&self) -> DirectoryIdentity {
        self.store.inject_put(StoreFault::Refused);
        self.start().await.unwrap_err();
        self.identity().expect("written before the marker")
    }
}

fn store() -> FaultyStore {
    FaultyStore::new(Arc::new(InMemoryStore::new()), 1)
}

#[tokio::test]
async fn a_founder_keeps_its_identity_after_a_restart() {
    let founder = Directory::new(&store());
    let (identity, marker) = founder.start().await.unwrap();
    assert!(identity.founder);
    assert_eq!(marker.directory_id, identity.directory_id);
    assert_eq!(founder.start().await.unwrap(), (identity, marker));
}

#[tokio::test]
async fn a_claim_with_a_lost_response_creates_the_cluster() {
    let founder = Directory::new(&store());
    founder.store.inject_put(StoreFault::LostResponse);
    let (identity, marker) = founder.start().await.unwrap();
    assert_eq!(marker.directory_id, identity.directory_id);
}

#[tokio::test]
async fn a_claim_that_arrives_after_the_restart_belongs_to_the_founder() {
    let founder = Directory::new(&store());
    let identity = founder.fail_to_claim().await;
    // The next start finds no marker, and the first start's write arrives before its own.
    let gate = FaultGate::default();
    founder.store.inject_put(StoreFault::WaitAt(gate.clone()));
    let late_claim = async {
        gate.wait_for_call().await;
        let deadline = Instant::now() + STORE_TIMEOUT;
        marker::claim(&founder.store, "c", &identity.directory_id, "h:1", deadline).await.unwrap();
        gate.open();
    };
    let (started, ()) = tokio::join!(founder.start(), late_claim);
    assert_eq!(started.unwrap().0, identity);
}

#[tokio::test]
async fn only_one_of_two_founders_with_the_same_cluster_id_creates_the_cluster() {
    let store = store();
    let first = Directory::new(&store);
    let second = Directory::new(&store);
    second.fail_to_claim().await;
    let created = first.start().await.unwrap();
    // The second one has the same cluster id and node id 1, but must not create the cluster.
    assert!(matches!(second.start().await, Err(JoinError::NoSeeds { .. })));
    assert_eq!(second.identity(), None);
    assert_eq!(first.start().await.unwrap(), created);
}

#[tokio::test]
async fn a_started_founder_rejects_the_bucket_of_another_founder() {
    let first = Directory::new(&store());
    let second = Directory::new(&store());
    let (mut identity, _) = first.start().await.unwrap();
    identity.record_start(first.dir.path()).unwrap();
    second.start().await.unwrap();
    let moved = Directory { dir: first.dir, store: second.store };
    assert!(matches!(moved.start().await, Err(JoinError::FounderMismatch { .. })));
    assert_eq!(moved.identity(), Some(identity));
}

#[tokio::test]
async fn a_configured_cluster_id_must_match_bucket_and_directory() {
    let founder = Directory::new(&store());
    founder.fail_to_claim().await;
    assert!(matches!(founder.start_as(Some("d")).await, Err(JoinError::ClusterIdMismatch { owner: "data_dir", .. })));
    let (identity, _) = founder.start_as(None).await.unwrap();
    assert_eq!(identity.cluster_id, "c");
    assert!(matches!(founder.start_as(Some("d")).await, Err(JoinError::ClusterIdMismatch { owner: "the bucket", .. })));
}

#[tokio::test]
async fn a_started_directory_rejects_an_emptied_bucket() {
    let founder = Directory::new(&store());
    let (mut identity, _) = founder.start().await.unwrap();
    identity.record_start(founder.dir.path()).unwrap();
    let moved = Directory { dir: founder.dir, store: store() };
    assert!(matches!(moved.start().await, Err(JoinError::NoMarker { .. })));
}

/// The operator removes the marker of a cluster whose first broker lost its disk before another one had joined.
#[tokio::test]
async fn a_waiting_broker_creates_the_cluster_after_the_marker_was_removed() {
    let lost = Directory::new(&store());
    let (_, marker) = lost.start().await.unwrap();
    let waiting = Directory { dir: tempfile::tempdir().unwrap(), store: lost.store };
    let seeds = ["127.0.0.1:1".to_owned()];
    let remove_marker = async {
        sleep(RETRY_PAUSE).await;
        assert_eq!(waiting.identity(), None);
        waiting.store.delete(&[paths::marker_key()]).await.unwrap();
    };
    let (started, ()) = tokio::join!(waiting.start_with(Some("c"), &seeds), remove_marker);
    let (identity, replaced) = started.unwrap();
    assert!(identity.founder);
    assert_ne!(replaced.directory_id, marker.directory_id);
}

#[tokio::test(start_paused = true)]
async fn a_start_ends_only_after_an_uninterrupted_time_of_rejections() {
    let rejected = || JoinFailure::Rejected(RootRejection::BrokerInUse);
    let no_response = || JoinFailure::NoResponse(CallError::Unreachable("stopped".into()));
    let unavailable = || JoinFailure::Unavailable("no leader".into());
    let more_than_max = REJECTED_MAX + Duration::from_secs(1);
    let mut timer = RejectionTimer::default();
    for interruption in [vec![no_response(), no_response()], vec![rejected(), unavailable()]] {
        assert_eq!(timer.record_attempt(vec![rejected(), rejected()]), None);
        assert_eq!(timer.record_attempt(interruption), None);
        advance(more_than_max).await;
        assert_eq!(timer.record_attempt(vec![rejected(), rejected()]), None);
    }
    advance(more_than_max).await;
    let rejection = timer.record_attempt(vec![rejected(), no_response()]);
    assert_eq!(rejection, Some(RootRejection::BrokerInUse), "seeds without a response do not matter");
}
