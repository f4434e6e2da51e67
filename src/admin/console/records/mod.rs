//! Reads records for the record browser, as a consumer with `read_committed` does.
//!
//! - **In**: a [`Query`]. **Out**: [`Found`], with the position at which the next request continues.
//! - **Limits**: [`SEARCHES_MAX`], [`TIMEOUT`], those of one request in `scan.rs`, `forward.rs` and `newest.rs`, and the
//!   memory of `cursors.rs`. Nothing is read between requests.

mod backward;
mod cursors;
pub mod filter;
pub mod formats;
mod forward;
mod newest;
mod partition;
pub mod query;
pub mod row;
mod scan;

use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use cursors::Cursors;
use milepost_records::fetch::FetchService;
use partition::TopicReader;
use query::Query;
pub(super) use scan::Found;
use scan::Scan;

use crate::console::access::Viewer;
use crate::console::screens::Failure;

const SEARCHES_MAX: usize = 2;
/// Includes the wait for other searches.
const TIMEOUT: Duration = Duration::from_secs(15);

pub struct RecordBrowser {
    fetch: Arc<FetchService>,
    turns: Arc<Semaphore>,
    cursors: Cursors,
}

impl RecordBrowser {
    pub fn new(fetch: Arc<FetchService>) -> RecordBrowser {
        RecordBrowser { fetch, turns: Arc::new(Semaphore::new(SEARCHES_MAX)), cursors: Cursors::default() }
    }

    /// For a viewer that may read the topic.
    pub async fn search(&self, query: Query, viewer: &Viewer) -> Result<Found, Failure> {
        let search = timeout(TIMEOUT, Box::pin(self.read_partitions(query, viewer)));
        search.await.unwrap_or_else(|_| Err(unavailable("A shard or the object store is slow")))
    }

    async fn read_partitions(&self, query: Query, viewer: &Viewer) -> Result<Found, Failure> {
        let fetch = &*self.fetch;
        let topic = fetch.cluster.view().topic_by_name(&query.topic).cloned();
        let topic = topic.ok_or_else(|| Failure::not_found("topic", &query.topic))?;
        let turn = self.turns.clone().acquire_owned().await.expect("the semaphore is never closed");
        let reader = TopicReader { fetch, topic: &topic, viewer };
        let scan = Scan::new(query, turn);
        if scan.query.is_newest_first {
            newest::read(&reader, &self.cursors, scan).await
        } else {
            forward::read(&reader, scan).await
        }
    }
}

fn unavailable(cause: impl std::fmt::Display) -> Failure {
    Failure::new(StatusCode::SERVICE_UNAVAILABLE, "The records cannot be read now.", format!("{cause}."))
}
