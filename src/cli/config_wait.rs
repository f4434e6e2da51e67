//! `MILEPOST_CONFIG_WAIT`: a test copies the settings into a container after its start, when the mapped port is known.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow};
use milepost_base::config::{ServeArgs, command_values};
use milepost_types::input;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep};

const VARIABLE: &str = "MILEPOST_CONFIG_WAIT";
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A copy may arrive in parts.
const QUIET_TIME: Duration = Duration::from_secs(1);

/// Breaks if the process has to stop. As process 1 of a container, it would ignore signals without a handler.
pub async fn wait_for_file(args: &ServeArgs) -> anyhow::Result<ControlFlow<()>> {
    let Some(text) = input::variable(VARIABLE) else { return Ok(ControlFlow::Continue(())) };
    let time = command_values::duration(&text).map_err(|reason| anyhow!("{VARIABLE}: {reason}"))?;
    let time = time.with_context(|| format!("{VARIABLE}: expected a duration, such as 60s"))?;
    let path = args.config.clone().or_else(|| input::variable("MILEPOST_CONFIG").map(PathBuf::from));
    let path = path.with_context(|| format!("{VARIABLE} needs MILEPOST_CONFIG or --config"))?;
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    eprintln!("waiting for {}", path.display());
    tokio::select! {
        result = wait_until_complete(&path, time) => result.map(ControlFlow::Continue),
        _ = terminate.recv() => Ok(ControlFlow::Break(())),
        _ = interrupt.recv() => Ok(ControlFlow::Break(())),
    }
}

async fn wait_until_complete(path: &Path, time: Duration) -> anyhow::Result<()> {
    let began = Instant::now();
    let (mut seen, mut changed_at) = (None, began);
    loop {
        let file = std::fs::metadata(path).ok().filter(|file| file.len() > 0);
        let current = file.map(|file| (file.len(), file.modified().ok()));
        if std::mem::replace(&mut seen, current) != current || current.is_none() {
            anyhow::ensure!(
                seen.is_some() && changed_at == began || began.elapsed() < time,
                "{} is missing, empty or still changing after {VARIABLE}",
                path.display()
            );
            changed_at = Instant::now();
        } else if changed_at.elapsed() >= QUIET_TIME {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_wait_ends_after_the_last_part_or_with_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let (path, began) = (directory.path().join("file"), Instant::now());
        assert!(wait_until_complete(&path, Duration::from_secs(5)).await.is_err());
        let write = async {
            for text in ["a", "a = 1"] {
                sleep(Duration::from_millis(700)).await;
                std::fs::write(&path, text).unwrap();
            }
        };
        tokio::join!(wait_until_complete(&path, Duration::from_secs(5)), write).0.unwrap();
        assert_eq!(began.elapsed().as_secs(), 7);
        wait_until_complete(&path, Duration::ZERO).await.unwrap();
    }
}
