//! R11: after deletions, verifies the newest, the oldest and a random restore point in a copy of the buckets.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use milepost_admin::restore::{self, RestoreError, RestoreOptions, RestoreReport};
use milepost_base::runtime::now_ms;
use milepost_storage::{InMemoryStore, KeyPrefix, ListStart, ObjectStore, StorageError};
use tokio::time::sleep;
use turmoil::Sim;

use super::{Run, TICK, losses, random_time};
use crate::cluster::host;
use crate::store::SimulatedStoreFault;
use crate::trace;

const HOST: &str = "verifier";

/// The host reaches no broker, so that no replica makes up for the archive.
pub fn add_host(sim: &mut Sim<'static>, run: &Rc<Run>) {
    sim.client(HOST, verify_after_deletions(run.clone()));
    run.cluster.broker_ids().for_each(|broker| sim.partition(HOST, host(broker)));
}

async fn verify_after_deletions(run: Rc<Run>) -> turmoil::Result {
    let store = &run.cluster.store;
    // The oldest point of each incarnation at its first check.
    let mut first_points = BTreeMap::new();
    let mut checked_deletions = 0;
    loop {
        while store.deletion_count() == checked_deletions || run.cluster.history.acked_count() == 0 {
            sleep(TICK).await;
        }
        checked_deletions = store.deletion_count();
        let window_start = now_ms() - run.plan.restore_window.as_millis() as i64;
        let (mut copies, copied_at) = (Vec::new(), trace::now());
        for bucket in store.buckets.iter() {
            copies.push(copy(bucket).await?);
        }
        let Some(newest) = verify(&run, &copies, copied_at, None).await else { continue };
        let oldest = newest.oldest_time_ms;
        for time in [oldest, rand::random_range(oldest..=newest.time_ms)] {
            verify(&run, &copies, copied_at, Some(time)).await;
        }
        let expected = window_start.max(*first_points.entry(newest.incarnation).or_insert(oldest));
        if oldest > expected && !store.counts().contains_key(&SimulatedStoreFault::WrongDate) {
            run.report(format!("R11: the oldest point is at {oldest}, after {expected}"));
        }
        sleep(random_time(4_000)).await;
    }
}

async fn verify(
    run: &Run,
    copies: &[Arc<InMemoryStore>],
    copied_at: Duration,
    to: Option<i64>,
) -> Option<RestoreReport> {
    let config = run.cluster.config(1);
    let store = run.plan.buckets.combine(&config, |bucket| copies[bucket].clone());
    let mut options = RestoreOptions { to, ..RestoreOptions::default() };
    run.count("restore points verified", 1);
    let mut result = restore::run(store.clone(), &config, &options, &drop).await;
    if let Some(before) = result.as_ref().err().and_then(point_before_lag) {
        options.to = Some(before);
        result = restore::run(store, &config, &options, &drop).await;
    }
    run.check(match result {
        Ok(report) if report.losses.is_empty() && report.objects_missing == 0 => {
            losses::check_report(run, &report, copied_at).map(|()| report)
        }
        result => Err(format!("R11: the point at {to:?} is incomplete: {result:?}")),
    })
}

/// The restore point that is named if the archive was behind at the time.
fn point_before_lag(error: &RestoreError) -> Option<i64> {
    let text = error.to_string();
    let time = text.split_once("so the restore point ")?.1.split(' ').next()?;
    Some(humantime::parse_rfc3339(time).ok()?.duration_since(UNIX_EPOCH).ok()?.as_millis() as i64)
}

/// Takes no simulated time, so the copy is that of one moment.
async fn copy(bucket: &InMemoryStore) -> Result<Arc<InMemoryStore>, StorageError> {
    let copy = InMemoryStore::new();
    let mut next = Some(ListStart::Beginning);
    while let Some(start) = next {
        let page = bucket.list(&KeyPrefix::all(), start).await?;
        for object in page.objects {
            copy.put_if_absent(&object.key, bucket.get(&object.key).await?.into()).await?;
        }
        next = page.next.map(ListStart::Next);
    }
    Ok(Arc::new(copy))
}
