//! Commands with a time, in partitions whose records have no timestamps.

use milepost_base::runtime::now_ms;
use milepost_wire::batch::build::{BatchOptions, NewRecord, batch};

use super::{Shell, log_in, start_secured};
use crate::support::transactional_client::start_coordinator;
use crate::support::{T0, TestCluster, TestTopic};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_without_timestamps_are_older_than_a_time_only_if_an_older_one_follows() {
    let (broker, mut client, dir) = start_coordinator().await;
    let shell = Shell::new(dir.path(), &[("MILEPOST_BOOTSTRAP", &broker.address().to_string())]);
    let cases = [
        ("undated", vec![-1; 10], 0),
        ("before_new", vec![-1, -1, now_ms()], 0),
        ("between", [vec![-1, T0, -1, T0], vec![-1; 40], vec![now_ms()]].concat(), 4),
        ("before_old", vec![-1, -1, T0], 3),
    ];
    for (name, timestamps, first_kept) in cases {
        let topic = TestTopic::with_id(client.create_topic(name, 2).await);
        shell.ok(&format!("topics alter {name} --config retention.ms=-1")).await;
        let records: Vec<_> = timestamps.iter().map(|time| NewRecord::value(b"v", *time)).collect();
        let batches = [batch(&records, &BatchOptions::default())];
        assert_eq!(topic.produce_batches(&mut client, 13, &batches).await.error_code, 0);
        let kept = "v\n".repeat(records.len() - first_kept);

        let reset = shell.json(&format!("groups reset g --topic {name} --to-time 7d")).await;
        let read = shell.ok(&format!("read {name} --from 7d")).await;
        shell.ok(&format!("topics trim {name} --to-time 7d --execute")).await;
        assert_eq!(shell.ok(&format!("read {name}")).await, kept, "{name}");
        assert_eq!(reset["partitions"][0]["new_offset"], first_kept, "{name}");
        assert_eq!(read, kept, "{name}");
    }
    shell.warns("topics trim between --to-time 7d", "", "offsets 4 to 43 of between:0 have no timestamps").await;
    broker.shut_down().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_that_the_user_cannot_read_are_not_deleted_by_time() {
    let (cluster, dir) = (TestCluster::new(1), tempfile::tempdir().unwrap());
    let broker = start_secured(&cluster, dir.path(), 0, &[]).await;
    let [admin, alice] = ["admin", "alice"].map(|user| log_in(dir.path(), &broker, user));
    admin.feed("users create alice --password-file -", "alice-secret\n").await;
    admin.ok("topics create t --partitions 1").await;
    admin.feed("write t", "a\nb\n").await;
    admin.ok("acls create --user alice --operation delete --topic t").await;

    alice.fails("topics trim t --to-time now --execute", "--to-time needs Read on the topic").await;
    assert_eq!(admin.ok("read t").await, "a\nb\n");
    alice.ok("topics trim t --to-offset 1 --execute").await;
    assert_eq!(admin.ok("read t").await, "b\n");
    admin.ok("acls create --user alice --operation read --topic t").await;
    alice.ok("topics trim t --to-time now --execute").await;
    assert_eq!(admin.ok("read t").await, "");
    broker.shut_down().await;
}
