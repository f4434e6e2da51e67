use std::path::Path;

use milepost_storage::fault::{FaultyStore, StoreFault, StoreOperation};
use milepost_storage::layout::segment::put_frame;
use milepost_storage::{InMemoryStore, marker};
use milepost_types::{BrokerEpoch, BrokerId};
use tempfile::TempDir;
use tokio::time::Instant;

use super::recovery::{DOUBT_WAIT, LONGER_KEPT};
use super::*;

const FRAME_BYTES: u64 = 20;
const LONG: Duration = Duration::from_secs(3600);

fn id() -> ObjectId {
    ObjectId::segment(BrokerId(1), BrokerEpoch(2), 3)
}

fn key() -> ObjectKey {
    ObjectPaths::new("c", 1).unwrap().key(id())
}

async fn bucket_of(cluster: &str) -> Arc<dyn ObjectStore> {
    let store = Arc::new(InMemoryStore::new());
    marker::claim(&*store, cluster, "founder", "host:1", Instant::now() + LONG).await.unwrap();
    store
}

async fn stored_frames(store: &dyn ObjectStore) -> u64 {
    store.head(&key()).await.map_or(0, |head| head.len / FRAME_BYTES)
}

fn files(dir: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect()
}

/// A writer or a backup.
struct Holder {
    running: RunningSegments,
    dir: TempDir,
}

impl Holder {
    async fn with_frames(store: &Arc<dyn ObjectStore>, frames: u64) -> Holder {
        let dir = tempfile::tempdir().unwrap();
        let holder = Holder { running: Segments::start(store.clone(), dir.path().into(), 1000).await, dir };
        holder.running.0.create(id(), key(), LONG);
        for number in 0..frames {
            assert!(holder.append(number).await);
        }
        holder
    }

    async fn append(&self, number: u64) -> bool {
        let (start, mut frame) = (number * FRAME_BYTES, Vec::new());
        put_frame(&mut frame, start, &Bytes::copy_from_slice(&number.to_be_bytes()).into());
        let Some(segment) = self.running.0.get(id()) else { return false };
        segment.push(start, frame.clone().into()) && self.running.0.sync(segment, frame.into(), true).await.unwrap()
    }

    async fn restart(self, store: &Arc<dyn ObjectStore>, change: impl Fn(&mut Vec<u8>)) -> Holder {
        drop(self.running);
        for file in files(self.dir.path()) {
            let mut bytes = std::fs::read(&file).unwrap();
            change(&mut bytes);
            std::fs::write(file, bytes).unwrap();
        }
        Holder { running: Segments::start(store.clone(), self.dir.path().into(), 1000).await, dir: self.dir }
    }

    async fn upload(&self) {
        self.running.0.close_if(|_| true);
        self.running.0.emptied().await;
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum End {
    Closed,
    Uploaded,
    Torn,
    Damaged,
    Lost,
}

/// Both copies have two chunks. Each gets a third one and ends in some way, in every order of these four steps.
#[tokio::test(start_paused = true)]
async fn the_bucket_gets_every_chunk_that_both_copies_have_synced() {
    let all = [End::Closed, End::Uploaded, End::Torn, End::Damaged, End::Lost];
    let orders = (0..256usize)
        .map(|n| [n & 3, n >> 2 & 3, n >> 4 & 3, n >> 6])
        .filter(|order| (0..4).all(|step| order.contains(&step)));
    for order in orders {
        for ends in all[..3].iter().flat_map(|intact| all.map(|other| [*intact, other])) {
            let store = bucket_of("c").await;
            let mut holders = [Some(Holder::with_frames(&store, 2).await), Some(Holder::with_frames(&store, 2).await)];
            let mut syncs = 0;
            for step in order {
                let Some(mut holder) = holders[step / 2].take() else { continue };
                match ends[step / 2] {
                    _ if step % 2 == 0 => syncs += u64::from(holder.append(2).await),
                    End::Closed => holder.running.0.close_if(|_| true),
                    End::Uploaded => holder.upload().await,
                    End::Torn => holder = holder.restart(&store, |file| file.extend([7; 9])).await,
                    End::Damaged => holder = holder.restart(&store, |file| file[15] ^= 1).await,
                    End::Lost => continue,
                }
                holders[step / 2] = Some(holder);
            }
            for (holder, end) in holders.iter().flatten().zip(ends) {
                holder.upload().await;
                let left =
                    files(holder.dir.path()).into_iter().filter(|file| !file.to_string_lossy().ends_with(LONGER));
                assert_eq!(left.count(), usize::from(end == End::Damaged), "{order:?} {ends:?}");
            }
            assert!(stored_frames(&*store).await >= 2 + syncs / 2, "{order:?} {ends:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_segment_refuses_a_gap_and_a_repeated_chunk_and_all_chunks_once_it_is_closed() {
    let holder = Holder::with_frames(&bucket_of("c").await, 1).await;
    assert_eq!([holder.append(0).await, holder.append(2).await, holder.append(1).await], [false, false, true]);
    holder.running.0.close_if(|_| true);
    assert!(!holder.append(2).await);
}

#[tokio::test(start_paused = true)]
async fn a_damaged_file_is_never_uploaded_and_a_doubtful_one_only_late() {
    for (byte, uploaded) in [(35, 0), (55, 2)] {
        let store = bucket_of("c").await;
        let holder = Holder::with_frames(&store, 3).await.restart(&store, |file| file[byte] ^= 1).await;
        assert_eq!(stored_frames(&*store).await, 0);
        sleep(DOUBT_WAIT).await;
        assert_eq!((stored_frames(&*store).await, holder.running.0.damaged_files()), (uploaded, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_is_kept_if_the_stored_segment_lacks_its_acknowledged_chunks() {
    let store = bucket_of("c").await;
    Holder::with_frames(&store, 1).await.upload().await;
    let longer = Holder::with_frames(&store, 3).await;
    longer.upload().await;
    assert_eq!(std::fs::read(&files(longer.dir.path())[0]).unwrap().len(), 60);
}

#[tokio::test(start_paused = true)]
async fn neither_a_second_process_nor_the_bucket_of_another_cluster_takes_the_files() {
    let (store, other) = (bucket_of("c").await, bucket_of("other").await);
    let holder = Holder::with_frames(&store, 1).await;
    drop(Segments::start(store.clone(), holder.dir.path().into(), 1000).await);
    assert!(holder.append(1).await);
    let holder = holder.restart(&other, |_| {}).await;
    assert_eq!((stored_frames(&*store).await, stored_frames(&*other).await), (0, 0));
    holder.restart(&store, |_| {}).await;
    assert_eq!(stored_frames(&*store).await, 2);
}

#[tokio::test(start_paused = true)]
async fn a_broker_that_cannot_upload_when_it_stops_says_so_and_keeps_its_files() {
    let store = bucket_of("c").await;
    let failing = FaultyStore::new(store.clone(), 1);
    failing.inject_at_rate(StoreOperation::Put, 1.0, StoreFault::Hang);
    let holder = Holder::with_frames(&(Arc::new(failing) as _), 2).await;
    assert!(holder.running.0.stop(Duration::from_secs(15)).await.unwrap_err().contains("keep it"));
    holder.restart(&store, |_| {}).await;
    assert_eq!(stored_frames(&*store).await, 2);
}

#[tokio::test(start_paused = true)]
async fn a_last_chunk_that_the_other_copy_has_lost_is_kept_for_a_day() {
    let store = bucket_of("c").await;
    Holder::with_frames(&store, 3).await.restart(&store, |file| file.truncate(50)).await;
    let intact = Holder::with_frames(&store, 3).await.restart(&store, |_| {}).await;
    assert_eq!(std::fs::read(&files(intact.dir.path())[0]).unwrap().len(), 60);
    sleep(DOUBT_WAIT).await;
    tokio::time::advance(LONGER_KEPT).await;
    sleep(DOUBT_WAIT).await;
    assert!(files(intact.dir.path()).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_file_that_cannot_be_read_is_tried_again() {
    let store = bucket_of("c").await;
    let Holder { running, dir } = Holder::with_frames(&store, 2).await;
    drop(running);
    let (file, hidden) = (files(dir.path()).remove(0), dir.path().join("hidden"));
    std::fs::rename(&file, &hidden).and_then(|()| std::fs::create_dir(&file)).unwrap();
    let running = Segments::start(store.clone(), dir.path().into(), 1000).await;
    assert_eq!(running.0.damaged_files(), 1);
    std::fs::remove_dir(&file).and_then(|()| std::fs::rename(&hidden, &file)).unwrap();
    sleep(DOUBT_WAIT).await;
    assert_eq!((stored_frames(&*store).await, running.0.damaged_files()), (2, 0));
}

#[tokio::test(start_paused = true)]
async fn a_doubtful_file_that_cannot_be_copied_is_uploaded_and_kept() {
    let store = bucket_of("c").await;
    let Holder { running, dir } = Holder::with_frames(&store, 3).await;
    drop(running);
    let file = files(dir.path()).remove(0);
    let mut bytes = std::fs::read(&file).unwrap();
    bytes[55] ^= 1;
    std::fs::write(&file, &bytes).unwrap();
    std::fs::create_dir(format!("{}.damaged.tmp", file.display())).unwrap();
    let running = Segments::start(store.clone(), dir.path().into(), 1000).await;
    sleep(2 * DOUBT_WAIT).await;
    assert_eq!((stored_frames(&*store).await, std::fs::read(file).unwrap()), (2, bytes));
    assert_eq!(running.0.damaged_files(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_segment_that_is_stored_before_the_directory_is_open_leaves_no_file() {
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("new");
    let running = Segments::start(bucket_of("c").await, dir.clone(), 1000).await;
    let (segment, frame) = (running.0.create(id(), key(), Duration::ZERO), Bytes::from_static(b"frame"));
    assert!(segment.push(0, frame.clone()));
    running.0.emptied().await;
    assert!(!running.0.sync(segment, frame, true).await.unwrap());
    assert!(files(&dir).is_empty());
}

#[tokio::test(start_paused = true)]
async fn what_the_stored_segment_lacks_is_read_from_the_intact_frames_of_a_kept_file() {
    let read_last = async |holder: &Holder| holder.running.0.read_kept(&key(), ByteRange::new(52, 8)).await.unwrap();
    for stored in [1, 2] {
        let store = bucket_of("c").await;
        Holder::with_frames(&store, stored).await.upload().await;
        let mut holder = Holder::with_frames(&store, 3).await;
        for _ in 0..2 {
            holder = holder.restart(&store, |_| {}).await;
            assert_eq!(read_last(&holder).await.unwrap(), 2u64.to_be_bytes()[..]);
        }
        assert_eq!(holder.running.0.damaged_files(), 1);
        holder = holder.restart(&store, |file| file[55] ^= 1).await;
        assert_eq!(read_last(&holder).await, None);
        std::fs::remove_file(&files(holder.dir.path())[0]).unwrap();
        assert_eq!(read_last(&holder).await, None);
    }
}

#[tokio::test(start_paused = true)]
async fn without_the_store_files_are_readable_and_later_only_their_own_bucket_gets_them() {
    for (cluster, stored) in [("c", 2), ("other", 0)] {
        let store = Arc::new(FaultyStore::new(bucket_of(cluster).await, 1));
        store.inject_at_rate(StoreOperation::Get, 1.0, StoreFault::Hang);
        let holder = Holder::with_frames(&bucket_of("c").await, 2).await.restart(&(store.clone() as _), |_| {}).await;
        holder.running.0.set_cluster(ObjectPaths::new("c", 1).unwrap());
        sleep(Duration::from_millis(1)).await;
        assert_eq!((holder.running.0.bytes(), holder.running.0.damaged_files()), (2 * FRAME_BYTES, 0));
        store.clear_faults();
        sleep(DOUBT_WAIT).await;
        assert_eq!((stored_frames(&*store).await, files(holder.dir.path()).is_empty()), (stored, stored > 0));
    }
}
