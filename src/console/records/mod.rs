//! Reads records for the record browser, as a consumer with `read_committed` does.
//!
//! - **In**: a [`Query`]. **Out**: [`Found`], with the position at which the next request continues.
//! - **Limits**: [`SEARCHES_MAX`], [`TIMEOUT`], and those of one search in `scan.rs`.

mod partition;
pub(crate) mod query;
pub(crate) mod row;
mod scan;

use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use partition::PartitionReader;
use query::{Position, Query};
pub(super) use scan::Found;
use scan::Scan;

use crate::console::access::Viewer;
use crate::console::screens::Failure;
use crate::fetch::FetchService;
use crate::runtime::spawn_blocking;

const SEARCHES_MAX: usize = 2;
/// Includes the wait for other searches.
const TIMEOUT: Duration = Duration::from_secs(15);

pub struct RecordBrowser {
    /// `None` in the routes that an embedding program creates.
    fetch: Option<Arc<FetchService>>,
    turns: Arc<Semaphore>,
}

impl RecordBrowser {
    pub fn new(fetch: Option<Arc<FetchService>>) -> RecordBrowser {
        RecordBrowser { fetch, turns: Arc::new(Semaphore::new(SEARCHES_MAX)) }
    }

    /// For a viewer that may read the topic.
    pub async fn search(&self, query: Query, viewer: &Viewer) -> Result<Found, Failure> {
        let search = timeout(TIMEOUT, Box::pin(self.read_partitions(query, viewer)));
        search.await.unwrap_or_else(|_| Err(unavailable("A shard or the object store is slow")))
    }

    async fn read_partitions(&self, query: Query, viewer: &Viewer) -> Result<Found, Failure> {
        let fetch = self.fetch.as_deref().ok_or_else(|| unavailable("This console has no read path"))?;
        let topic = fetch.cluster.view().topic_by_name(&query.topic).cloned();
        let topic = topic.ok_or_else(|| Failure::not_found("topic", &query.topic))?;
        let partitions = query.partitions(topic.live_partitions)?;
        let turn = self.turns.clone().acquire_owned().await.expect("the semaphore is never closed");
        let mut scan = Scan::new(query.clone(), turn);
        for partition in query.from.map_or(partitions.start, |from| from.partition)..partitions.end {
            let reader = PartitionReader { fetch, topic: &topic, partition, viewer };
            let bounds = reader.bounds(query.time).await?;
            let mut unread = query.offsets(&bounds, partitions.len());
            scan.add_partition(bounds, &unread);
            loop {
                let is_last = unread.is_empty() && partition + 1 == partitions.end;
                if scan.is_exhausted() && !is_last {
                    return Ok(Found { next: Some(Position { partition, offset: unread.start }), ..scan.found });
                }
                if unread.is_empty() {
                    break;
                }
                let (data, wanted) = (reader.fetch(unread.start).await?, unread.clone());
                let decoded = spawn_blocking(move || scan.add_response(data, wanted).map(|next| (scan, next)));
                (scan, unread.start) = decoded.await.map_err(unavailable)?.map_err(unavailable)?;
            }
        }
        Ok(scan.found)
    }
}

fn unavailable(cause: impl std::fmt::Display) -> Failure {
    Failure::new(StatusCode::SERVICE_UNAVAILABLE, "The records cannot be read now.", format!("{cause}."))
}
