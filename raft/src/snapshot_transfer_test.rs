use std::io::Read;

use super::*;
use crate::NodeIdentity;
use crate::snapshot::LatestSnapshot;
use crate::testing::{MemoryStore, node_set};
use crate::transport::{TrafficCounters, TransportLimits};
use crate::types::{Membership, StoredMembership, log_id};

const GROUP: GroupId = GroupId(5);

/// Transfers snapshots in parts of four bytes.
struct TransferTest {
    _temp_dir: tempfile::TempDir,
    dir: SnapshotDir,
    store: MemoryStore,
    transfer: SnapshotTransfer,
}

impl TransferTest {
    fn new() -> TransferTest {
        TransferTest::start(None)
    }

    fn start(own_address: Option<String>) -> TransferTest {
        let temp_dir = tempfile::tempdir().expect("a directory");
        let dir = SnapshotDir::open(temp_dir.path()).expect("opened");
        let store = MemoryStore::default();
        let mut config = RaftConfig::new(([127, 0, 0, 1], 0).into(), "");
        config.snapshot_part_bytes = 4;
        let identity = Arc::new(NodeIdentity { cluster_id: "test".into(), node_id: NodeId(1) });
        let peers = PeerConnections::new(identity, None, TransportLimits::of(&config), TrafficCounters::default());
        let parts = SnapshotParts::new(Arc::new(store.clone()), peers, &config);
        let transfer = SnapshotTransfer::new(parts, own_address.clone().unwrap_or_default(), own_address.is_some());
        TransferTest { _temp_dir: temp_dir, dir, store, transfer }
    }

    fn write(&self, index: u64, state: &[u8]) -> Arc<SnapshotFile> {
        let membership = Membership::new_with_defaults(vec![node_set([1])], []);
        let last_membership = StoredMembership::new(Some(log_id(1, 0)), membership);
        let meta = SnapshotMeta { last_log_id: Some(log_id(1, index)), last_membership };
        let temporary = self.dir.write_temporary(GROUP, &meta, 7, |out| out.write_all(state)).expect("written");
        LatestSnapshot::default().publish(&self.dir, GROUP, &temporary).expect("published")
    }

    async fn upload(&self, file: &Arc<SnapshotFile>) -> InstallSnapshotRequest {
        self.transfer.begin().prepare(GROUP, Vote::new_committed(1, NodeId(1)), file).await.expect("stored")
    }

    /// The downloaded state and the reported progress.
    async fn download(&self, request: &InstallSnapshotRequest) -> io::Result<(Vec<u8>, u64)> {
        let progress = AtomicU64::new(0);
        let file = self.transfer.download(GROUP, &self.dir, request, &progress).await?;
        assert_eq!((&file.meta, file.log_checksum), (&request.meta, request.log_checksum));
        let mut state = Vec::new();
        file.body()?.read_to_end(&mut state)?;
        Ok((state, progress.into_inner()))
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_is_uploaded_once_until_it_is_forgotten() {
    let test = TransferTest::new();
    let file = test.write(3, b"state");
    let request = test.upload(&file).await;
    assert_eq!(test.download(&request).await.expect("there"), (b"state".to_vec(), 5));
    test.store.lose_all();
    assert!(test.download(&request).await.is_err(), "the objects are deleted");
    let again = test.upload(&file).await;
    assert!(test.download(&again).await.is_err(), "it is not uploaded again");
    test.transfer.avoid_store();
    tokio::time::advance(STORE_PAUSE).await;
    let again = test.upload(&file).await;
    assert_eq!(test.download(&again).await.expect("there").0, b"state");
    let forged = InstallSnapshotRequest { crc: again.crc ^ 1, ..again };
    assert!(test.download(&forged).await.is_err(), "wrong checksum");
}

#[tokio::test]
async fn a_snapshot_of_any_length_arrives_whole() {
    let test = TransferTest::new();
    for (index, len) in (1..).zip([0, 1, 3, 4, 5, 8, 1000]) {
        let state: Vec<u8> = (0..len).map(|at| at as u8).collect();
        test.store.lose_all();
        let request = test.upload(&test.write(index, &state)).await;
        assert_eq!(test.store.len(), state.len().div_ceil(4));
        assert_eq!(test.download(&request).await.expect("there"), (state, len));
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_part_is_transferred_again() {
    let test = TransferTest::new();
    let file = test.write(3, &[7; 100]);
    test.store.failures.store(10, Ordering::Relaxed);
    let request = test.upload(&file).await;
    test.store.failures.store(10, Ordering::Relaxed);
    assert_eq!(test.download(&request).await.expect("there").0, [7; 100]);
}

#[tokio::test(start_paused = true)]
async fn only_a_part_without_success_times_out() {
    let test = TransferTest::new();
    let file = test.write(3, &[7; 100]);
    let timeout = test.transfer.parts.part_timeout;
    *test.store.delay.lock().unwrap() = timeout * 3 / 4;
    let started = Instant::now();
    let request = test.upload(&file).await;
    assert!(started.elapsed() > timeout * 4, "25 parts, four at a time");
    assert_eq!(test.download(&request).await.expect("there").0, [7; 100]);
    test.store.failures.store(usize::MAX, Ordering::Relaxed);
    assert!(test.download(&request).await.is_err());
}

#[tokio::test]
async fn forged_part_lengths_are_rejected() {
    let test = TransferTest::new();
    let request = test.upload(&test.write(3, b"state")).await;
    for (bytes_len, part_bytes) in [(5, 0), (5, u32::MAX), (u64::MAX, 4), (5, 3), (9, 4), (0, 4)] {
        let forged = InstallSnapshotRequest { bytes_len, part_bytes, ..request.clone() };
        let download = tokio::time::timeout(Duration::from_millis(200), test.download(&forged));
        assert!(!matches!(download.await, Ok(Ok(_))), "{bytes_len} bytes in parts of {part_bytes}");
    }
    let temporary = std::fs::read_dir(test._temp_dir.path()).expect("listed").count();
    assert_eq!(temporary, 1, "only the published snapshot");
}

#[tokio::test]
async fn a_damaged_snapshot_is_not_uploaded() {
    let test = TransferTest::new();
    let file = test.write(3, b"state");
    let mut bytes = std::fs::read(&file.path).expect("read");
    let at = bytes.windows(5).position(|window| window == b"state").expect("the state");
    bytes[at] ^= 1;
    std::fs::write(&file.path, bytes).expect("written");
    assert!(test.transfer.upload(GROUP, &file).await.is_err());
}

#[tokio::test]
async fn a_snapshot_with_secrets_can_be_read_until_its_transfer_ends() {
    let test = TransferTest::start(Some("host:9190".into()));
    let file = test.write(3, b"state");
    let transfer = test.transfer.begin();
    let request = transfer.prepare(GROUP, Vote::new_committed(1, NodeId(1)), &file).await.expect("opened");
    let SnapshotSource::Leader { address, transfer: id } = request.source else { panic!("{request:?}") };
    assert_eq!((address.as_str(), request.part_bytes, test.store.len()), ("host:9190", 4, 0));
    test.write(4, b"newer");
    assert!(!file.path.exists());
    let read = async |part| test.transfer.read_part(SnapshotPartRequest { transfer: id, part }).await;
    assert_eq!(read(0).await.expect("open"), b"stat"[..]);
    assert_eq!(read(1).await.expect("open"), b"e"[..]);
    drop(transfer);
    assert!(read(0).await.is_err());
}
