//! Opens the writer of a table. A refusal stops the table, and all other errors are retried.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use milepost_client::{BrokerError, ClientError};
use milepost_connection::Connection;
use milepost_reader::ReadError;
use tokio::sync::watch;

use crate::args::RunArgs;
use crate::http::StatusError;
use crate::metrics::TableMetrics;
use crate::source::{NoTopic, Source};
use crate::writer::{RETRY_PAUSE_MAX, RETRY_PAUSE_MIN, STALL_TIME_MAX, Writer};
use crate::{Fatal, one_line};

pub async fn open_writer(
    args: &Arc<RunArgs>,
    connection: &Connection,
    topic: &str,
    metrics: &TableMetrics,
    is_stopping: &mut watch::Receiver<bool>,
) -> Result<Writer> {
    let mut failed_at = None;
    let mut pause = Duration::ZERO;
    loop {
        let attempt = async {
            let source = Source::open(connection, topic).await?;
            Writer::open(args.clone(), source, args.tables.catalog(topic).await?, metrics.clone()).await
        };
        let result = attempt.await;
        metrics.start_fails.set(i64::from(result.is_err()));
        let Err(e) = result else { return result };
        if is_refusal(&e) || args.once && failed_at.get_or_insert_with(Instant::now).elapsed() > STALL_TIME_MAX {
            return Err(e);
        }
        tracing::warn!("retrying: {}", one_line(&e));
        pause = (2 * pause).clamp(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX);
        if tokio::time::timeout(pause, is_stopping.wait_for(|is_set| *is_set)).await.is_ok() {
            return Err(e).context("stopped by a signal before the table was open");
        }
    }
}

/// The same attempt would fail again, until someone changes the flags, the rights or the table.
fn is_refusal(error: &anyhow::Error) -> bool {
    error.is::<Fatal>()
        || error.chain().any(|cause| {
            cause.is::<NoTopic>()
                || cause.downcast_ref::<StatusError>().is_some_and(StatusError::is_refusal)
                || cause.downcast_ref::<ClientError>().is_some_and(|of| !of.is_retriable())
                || cause.downcast_ref::<BrokerError>().is_some_and(|of| !of.code.is_retriable())
                || matches!(cause.downcast_ref(), Some(ReadError::UnknownTopic(_)))
                || cause.downcast_ref().is_some_and(is_refusal_of_store)
        })
}

fn is_refusal_of_store(error: &object_store::Error) -> bool {
    use ErrorKind::{NotADirectory, PermissionDenied, ReadOnlyFilesystem};
    let causes = || std::iter::successors(Some(error as &dyn std::error::Error), |cause| cause.source());
    let mut of_files = causes().filter_map(|cause| cause.downcast_ref::<std::io::Error>());
    // The library has the status of a listing only in its text.
    let text = error.to_string();
    of_files.any(|of| matches!(of.kind(), NotADirectory | PermissionDenied | ReadOnlyFilesystem))
        || ["400 Bad Request", "401 Unauthorized", "403 Forbidden", "NoSuchBucket", "Received redirect"]
            .iter()
            .any(|of| text.contains(of))
            && !text.contains("RequestTimeout")
}
