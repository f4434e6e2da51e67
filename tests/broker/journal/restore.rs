use std::time::Duration;

use milepost_admin::restore::{self, RestoreError, RestoreOptions, RestoreReport};
use tokio::time::timeout;

use super::harness::{Brokers, CLASS, JOURNAL, SEGMENT};
use crate::support::wait_until;

pub async fn run(brokers: &Brokers, execute: bool, accept_loss: bool) -> Result<RestoreReport, RestoreError> {
    let options =
        RestoreOptions { execute, accept_loss, fence_wait: Some(Duration::ZERO), ..RestoreOptions::default() };
    Box::pin(restore::run(brokers.stores[0].objects.clone(), &brokers.configs[0], &options, &|_| {})).await
}

pub async fn lose_all_and_restore(brokers: &mut Brokers, gates: impl Sized) -> RestoreReport {
    for n in 0..3 {
        brokers.kill(n);
        brokers.replace_disk(n);
    }
    drop(gates);
    if !run(brokers, false, false).await.unwrap().uncertain.is_empty() {
        assert!(run(brokers, true, false).await.unwrap_err().to_string().contains("--accept-loss"));
    }
    let report = run(brokers, true, true).await.unwrap();
    brokers.launch(&[0, 1, 2]).await;
    report
}

#[tokio::test]
async fn a_restore_lists_the_offsets_of_lost_segments_and_keeps_all_others() {
    let mut brokers = Brokers::start(JOURNAL, &["--archive-interval=100ms"]).await;
    brokers.on_two_disks(brokers.write(0, "a")).await;
    brokers.wait_for_uploads().await;
    // The keys of the objects of broker 0.
    let lost = brokers.hold_puts("/0-");
    brokers.write(0, "xy").await;
    brokers.write(1, "b").await;
    wait_until("the archive", async || run(&brokers, false, false).await.unwrap().uncertain[0].first_offset == 4).await;
    let archive = brokers.hold_puts("/archive/");
    brokers.write(1, "c").await;
    wait_until("the upload", async || brokers.files(2).is_empty()).await;
    let report = lose_all_and_restore(&mut brokers, (lost, archive)).await;
    assert_eq!(Vec::from_iter(report.lost.iter().map(|gap| (gap.first_offset, gap.end_offset))), [(1, 3)]);
    assert_eq!((report.uncertain[0].first_offset, report.tail_records, report.objects_missing), (4, 1, 0));
    brokers.expect(0, "abc").await;
}

#[tokio::test]
async fn a_topic_that_has_just_left_the_journal_is_uncertain() {
    let brokers = Brokers::start(JOURNAL, &[]).await;
    brokers.set_class("regional").await;
    assert!(!run(&brokers, false, false).await.unwrap().uncertain.is_empty());
}

#[tokio::test]
async fn a_topic_does_not_enter_the_journal_before_the_archive_knows_it() {
    let mut brokers = Brokers::start((CLASS, "regional"), &[]).await;
    let gates = (brokers.hold_puts("/archive/"), brokers.hold_puts(SEGMENT));
    assert!(timeout(Duration::from_secs(1), brokers.set_class("journal")).await.is_err());
    brokers.write(0, "a").await;
    let report = lose_all_and_restore(&mut brokers, gates).await;
    assert_eq!((report.tail_records, report.losses.len()), (1, 0));
}
