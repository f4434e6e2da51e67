//! Writers, backups, disks and the bucket fail. `src/cluster/journal/segments_test.rs` has the orders of two uploads.

use std::time::Duration;

use bytes::Bytes;
use milepost_storage::ObjectStore;
use milepost_storage::fault::StoreOperation::{Get, Put};
use milepost_wire::protocol::ErrorCode;
use tokio::process::Command;
use tokio::time::timeout;

use super::harness::{Brokers, CLASS, JOURNAL, SEGMENT, receive, send, topic};
use crate::support::{FAST, wait_until};

const MOMENT: Duration = Duration::from_millis(300);

#[tokio::test]
async fn records_are_on_two_disks_and_readable_in_all_zones_before_any_put() {
    let brokers = Brokers::start(JOURNAL, &[]).await;
    let (puts, mut client) = (brokers.hold_puts("/wal/"), brokers.client(0).await);
    brokers.write(0, "ab").await;
    for _retry in 0..2 {
        assert_eq!(topic().produce_idempotent(&mut client, 7, 0, 1).await.base_offset, 2);
    }
    for n in 0..3 {
        brokers.expect(n, "abk").await;
        assert_eq!(brokers.files(n).is_empty(), n == 2);
    }
    drop(puts);
    brokers.wait_for_uploads().await;
    assert_eq!(brokers.keys("/wal/").await, brokers.keys(SEGMENT).await);
}

#[tokio::test]
async fn the_backup_serves_and_uploads_the_segment_of_a_dead_writer() {
    let mut brokers = Brokers::start(JOURNAL, &[]).await;
    let puts = brokers.hold_puts(SEGMENT);
    brokers.write(0, "ab").await;
    brokers.kill(0);
    brokers.expect(2, "ab").await;
    drop(puts);
    brokers.wait_for_uploads().await;
    brokers.launch(&[3]).await;
    brokers.expect(3, "ab").await;
}

#[tokio::test]
async fn a_writer_continues_after_its_backup_has_uploaded_the_segment() {
    let brokers = Brokers::start(JOURNAL, &[]).await;
    let mut client = brokers.client(0).await;
    brokers.on_two_disks(brokers.write(0, "a")).await;
    let frozen = brokers.freeze(0);
    send(&mut client, -1, 'b').await;
    wait_until("the upload by the backup", async || brokers.files(1).is_empty()).await;
    drop(frozen);
    assert_eq!(receive(&mut client).await, Ok(1));
    brokers.wait_for_uploads().await;
    brokers.expect(2, "ab").await;
}

#[tokio::test]
async fn a_chunk_that_the_stored_segment_lacks_is_written_again() {
    let mut brokers = Brokers::start(JOURNAL, &[]).await;
    let (mut puts, mut client) = (brokers.stores[0].hold(Put, SEGMENT), brokers.client(0).await);
    brokers.write(0, "a").await;
    let shorter = Bytes::from(std::fs::read(&brokers.files(1)[0]).unwrap());
    brokers.kill(1);
    send(&mut client, -1, 'b').await;
    let longer = puts.request().await;
    brokers.stores[0].objects.put_if_absent(&longer.key, shorter.into()).await.unwrap();
    drop((puts, longer));
    assert_eq!(receive(&mut client).await, Ok(1));
    brokers.wait_for_uploads().await;
    assert_eq!(brokers.keys(SEGMENT).await.len(), 2);
    brokers.expect(2, "ab").await;
}

#[tokio::test]
async fn a_chunk_with_one_copy_waits_for_the_bucket_and_the_next_gets_another_backup() {
    let brokers = Brokers::start(JOURNAL, &[]).await;
    let (mut puts, mut client) = (brokers.stores[0].hold(Put, "/wal/"), brokers.client(0).await);
    let _frozen = brokers.freeze(1);
    send(&mut client, -1, 'a').await;
    let put = puts.request().await;
    assert!(timeout(MOMENT, receive(&mut client)).await.is_err());
    drop((puts, put));
    assert_eq!(receive(&mut client).await, Ok(0));
    let _puts = brokers.hold_puts("/wal/");
    brokers.write(0, "b").await;
    assert_eq!(brokers.files(2).len(), 1);
}

#[tokio::test]
async fn a_slow_backup_stays_in_use_while_the_bucket_is_slower() {
    let brokers = Brokers::start(JOURNAL, &[]).await;
    let (mut puts, mut client) = (brokers.hold_puts("/wal/"), brokers.client(0).await);
    let frozen = brokers.freeze(1);
    send(&mut client, -1, 'a').await;
    let _put = puts[0].request().await;
    drop(frozen);
    assert_eq!(receive(&mut client).await, Ok(0));
    brokers.write(0, "b").await;
    assert_eq!([0, 1, 2].map(|n| brokers.files(n).len()), [2, 2, 0]);
}

#[tokio::test]
async fn a_failed_or_full_disk_falls_back_to_the_bucket() {
    for flag in ["--journal-dir=/dev/null/journal", "--journal-bytes=10"] {
        let brokers = Brokers::start(JOURNAL, &[flag]).await;
        for (key, objects) in [("a", 1), ("b", 2), ("c", 3)] {
            brokers.write(0, key).await;
            assert_eq!(brokers.keys("/wal/").await.len(), objects, "{flag}");
        }
        assert!(brokers.keys(SEGMENT).await.len() < 3);
        brokers.expect(2, "abc").await;
    }
}

#[tokio::test]
async fn after_a_power_failure_everywhere_the_files_are_uploaded_without_their_torn_ends() {
    let mut brokers = Brokers::start(JOURNAL, &[]).await;
    let puts = brokers.hold_puts(SEGMENT);
    brokers.write(0, "ab").await;
    brokers.write(2, "c").await;
    (0..3).for_each(|n| brokers.kill(n));
    for file in (0..3).flat_map(|n| brokers.files(n)) {
        std::fs::write(&file, [std::fs::read(&file).unwrap(), vec![9; 5]].concat()).unwrap();
    }
    drop(puts);
    brokers.launch(&[0, 1, 2]).await;
    brokers.wait_for_uploads().await;
    brokers.expect(1, "abc").await;
}

/// Only the disks of the dead brokers 3 and 4 have the first record.
async fn without_both_copies() -> Brokers {
    let mut brokers = Brokers::start(JOURNAL, FAST).await;
    brokers.launch(&[3, 4]).await;
    let puts = brokers.hold_puts(SEGMENT);
    brokers.write(3, "a").await;
    (3..5).for_each(|n| brokers.kill(n));
    drop(puts);
    brokers.write(0, "b").await;
    brokers
}

pub async fn repair(brokers: &Brokers, flags: &[&str]) -> (bool, String) {
    let bootstrap = format!("--bootstrap={}", brokers.server(0).address());
    let output =
        Command::new(env!("CARGO_BIN_EXE_milepost")).args(["repair", &bootstrap]).args(flags).output().await.unwrap();
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[tokio::test]
async fn readers_wait_while_both_copies_are_down() {
    let mut brokers = without_both_copies().await;
    brokers.wait_for_alive().await;
    assert_eq!(brokers.read(0).await.as_deref(), Ok(""));
    assert!(!repair(&brokers, &["--topic=t", "--accept-loss"]).await.0);
    brokers.launch(&[4]).await;
    brokers.expect(0, "ab").await;
}

#[tokio::test]
async fn the_records_of_two_lost_disks_are_listed_and_can_be_given_up() {
    let mut brokers = without_both_copies().await;
    brokers.wait_for_alive().await;
    (3..5).for_each(|n| drop(brokers.replace_disk(n)));
    brokers.launch(&[3, 4]).await;
    wait_until("the error", async || brokers.read(0).await == Err(ErrorCode::KafkaStorageError.code())).await;
    wait_until("the list", async || repair(&brokers, &[]).await.1.contains("t-0  offsets 0..0  missing")).await;
    wait_until("the repair", async || repair(&brokers, &["--topic=t", "--accept-loss"]).await.0).await;
    brokers.expect(0, "b").await;
}

#[tokio::test]
async fn a_stopping_broker_uploads_first() {
    let mut brokers = Brokers::start(JOURNAL, &[]).await;
    let puts = brokers.hold_puts(SEGMENT);
    brokers.write(0, "a").await;
    let mut stopping = brokers.stop(1);
    assert!(timeout(Duration::from_secs(3), &mut stopping).await.is_err());
    drop(puts);
    stopping.await.unwrap();
    assert_eq!((brokers.files(1).len(), brokers.keys(SEGMENT).await.len()), (0, 1));
}

#[tokio::test]
async fn a_read_finds_a_deleted_file_in_the_bucket_and_a_late_upload_is_collected() {
    let brokers = Brokers::start(JOURNAL, FAST).await;
    let mut gets = brokers.stores[2].hold(Get, SEGMENT);
    let compaction = brokers.hold_puts("/data/");
    brokers.write(0, "a").await;
    brokers.wait_for_uploads().await;
    tokio::join!(brokers.expect(2, "a"), async move { gets.request().await.release() });
    let (objects, key) = (&brokers.stores[0].objects, brokers.keys(SEGMENT).await.remove(0));
    let bytes = objects.get(&key).await.unwrap();
    drop(compaction);
    wait_until("garbage collection", async || objects.head(&key).await.is_err()).await;
    objects.put_if_absent(&key, bytes.into()).await.unwrap();
    wait_until("the end of the orphan", async || objects.head(&key).await.is_err()).await;
    brokers.expect(1, "a").await;
}

#[tokio::test]
async fn a_change_of_class_waits_for_the_earlier_batches() {
    let brokers = Brokers::start((CLASS, "regional"), &[]).await;
    let (mut puts, mut client) = (brokers.stores[0].hold(Put, "/wal/"), brokers.client(0).await);
    send(&mut client, -1, 'a').await;
    let put = puts.request().await;
    brokers.set_class("journal").await;
    send(&mut client, -1, 'b').await;
    tokio::time::sleep(MOMENT).await;
    put.release();
    assert_eq!([receive(&mut client).await, receive(&mut client).await], [Ok(0), Ok(1)]);
}
