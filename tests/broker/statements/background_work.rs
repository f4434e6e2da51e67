//! `health` names background work that fails, but does not stop a rolling restart for it.

use milepost_base::runtime::now_ms;
use milepost_storage::crc32c;
use milepost_wire::batch::HEADER_BYTES;
use milepost_wire::batch::build::{BatchOptions, NewRecord, batch};

use super::{run, wait_for_health};
use crate::support::{TestTopic, start_broker_in};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failing_log_cleaning_is_a_notice() {
    // The disk of the machine may be nearly full, which is a warning.
    let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    let (broker, mut client) = start_broker_in(dir.path(), &["--compaction-delay-max=1s"]).await;
    let configs = [("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0")];
    let topic = TestTopic::create(&mut client, 1, &configs).await;
    wait_for_health(&broker, "Healthy").await;
    assert!(!run(&broker, "health").await.1.contains("runbook"));

    let valid = batch(&[NewRecord::new(b"k", b"v", now_ms()); 2], &BatchOptions::default());
    let mut invalid = valid.to_vec();
    // The offset delta of the second record follows its length, attributes and timestamp.
    invalid[HEADER_BYTES + (valid.len() - HEADER_BYTES) / 2 + 3] = 0;
    let crc = crc32c(&invalid[21..]);
    invalid[17..21].copy_from_slice(&crc.to_be_bytes());
    for batch in [invalid.into(), valid] {
        assert_eq!(topic.produce_batches(&mut client, 9, &[batch]).await.error_code, 0);
    }
    wait_for_health(&broker, "info: Log cleaning fails on broker 0.").await;
    let (is_healthy, report) = run(&broker, "health").await;
    assert!(is_healthy, "{report}");
    broker.shut_down().await;
}
