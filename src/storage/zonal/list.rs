use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryStreamExt};
use tokio::time::{Instant, timeout_at};

use crate::zonal::ZonalStore;
use crate::{
    KeyPrefix, ListCursor, ListPage, ListStart, ListedObject, ObjectKey, ObjectStore, PAGE_KEYS_MAX, StorageError,
    list_pages,
};

/// How long to wait for the remaining buckets after a majority has responded. Objects that only a minority has were
/// never acknowledged.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(1);

impl ZonalStore {
    /// Returns one merged page from at least a majority of buckets, so that it contains every acknowledged object.
    ///
    /// Each call lists the whole prefix, because a directory bucket has no order and may end any page early.
    pub(super) async fn list_merged(&self, prefix: &KeyPrefix, start: ListStart) -> Result<ListPage, StorageError> {
        let after = match start {
            ListStart::Beginning => None,
            ListStart::After(key) => Some(key),
            ListStart::Next(cursor) => Some(ObjectKey::parse(cursor.as_str())?),
        };
        let mut requests: FuturesUnordered<_> =
            self.buckets().iter().map(|bucket| first_objects(&*bucket.store, prefix, after.as_ref())).collect();
        let mut listings = Vec::new();
        let mut last_error = None;
        let mut deadline = None;
        loop {
            let result = match deadline {
                None => requests.next().await,
                Some(deadline) => timeout_at(deadline, requests.next()).await.unwrap_or(None),
            };
            match result {
                Some(Ok(listing)) => listings.push(listing),
                Some(Err(error)) => last_error = Some(error),
                None => break,
            }
            if listings.len() >= self.majority() && deadline.is_none() {
                deadline = Some(Instant::now() + STRAGGLER_TIMEOUT);
            }
        }
        match last_error {
            Some(error) if listings.len() < self.majority() => Err(error),
            _ => Ok(merge(listings)),
        }
    }
}

/// The objects with the lowest keys after `after`. One more than a page holds, to show that another page follows.
async fn first_objects(
    store: &dyn ObjectStore,
    prefix: &KeyPrefix,
    after: Option<&ObjectKey>,
) -> Result<Vec<ListedObject>, StorageError> {
    let mut pages = pin!(list_pages(store, prefix, ListStart::Beginning));
    let mut first: Vec<ListedObject> = Vec::new();
    while let Some(page) = pages.try_next().await? {
        first.extend(page.into_iter().filter(|listed| after.is_none_or(|after| listed.key > *after)));
        first.sort_by(|a, b| a.key.cmp(&b.key));
        first.dedup_by(|a, b| a.key == b.key);
        first.truncate(PAGE_KEYS_MAX + 1);
    }
    Ok(first)
}

fn merge(listings: Vec<Vec<ListedObject>>) -> ListPage {
    let mut all: BTreeMap<ObjectKey, ListedObject> = BTreeMap::new();
    for listed in listings.into_iter().flatten() {
        // An object is as old as its oldest copy.
        let merged = all.entry(listed.key.clone()).or_insert_with(|| listed.clone());
        merged.last_modified = merged.last_modified.min(listed.last_modified);
    }
    let is_last = all.len() <= PAGE_KEYS_MAX;
    let objects: Vec<ListedObject> = all.into_values().take(PAGE_KEYS_MAX).collect();
    let next = objects.last().filter(|_| !is_last).map(|listed| ListCursor::new(listed.key.as_str()));
    ListPage { objects, next }
}
