//! `milepost restore --execute` as a process on its own host.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use milepost_admin::restore::{self, RestoreError, RestoreOptions, RestoreReport};
use turmoil::Sim;

use super::{Run, losses};
use crate::trace;

/// A restore lists the bucket after this time.
const FENCE_WAIT: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Copy)]
pub struct Arguments {
    pub force: bool,
    pub incarnation: Option<u32>,
}

pub struct Command {
    host: &'static str,
    /// `None` unless the process runs.
    arguments: Rc<Cell<Option<Arguments>>>,
}

impl Command {
    pub fn add_host(sim: &mut Sim<'static>, run: &Rc<Run>, host: &'static str) -> Command {
        let command = Command { host, arguments: Rc::default() };
        let shared = (run.clone(), command.arguments.clone());
        sim.host(host, move || {
            let (run, arguments) = shared.clone();
            async move {
                if let Some(arguments) = arguments.get() {
                    execute(&run, host, arguments).await;
                }
                arguments.set(None);
                Ok(())
            }
        });
        command
    }

    /// Kills the process first, if it runs.
    pub fn start(&self, sim: &mut Sim<'_>, arguments: Arguments) {
        tracing::warn!(host = self.host, ?arguments, "starting restore");
        self.arguments.set(Some(arguments));
        sim.bounce(self.host);
    }

    pub fn is_running(&self) -> bool {
        self.arguments.get().is_some()
    }
}

async fn execute(run: &Run, host: &str, Arguments { force, incarnation }: Arguments) {
    let config = run.cluster.config(run.cluster.random_broker());
    let accept_loss = run.cluster.setup.class.is_some();
    let options = RestoreOptions { execute: true, force, accept_loss, incarnation, ..RestoreOptions::default() };
    let progress = |step: String| tracing::info!(host, step, "restore advanced");
    loop {
        let store = run.cluster.open_store(&config, &Arc::default());
        let started = trace::now();
        let result = restore::run(store, &config, &options, &progress).await;
        tracing::warn!(host, ?result, "restore ended");
        match result {
            Ok(report) => return record(run, &report, started + FENCE_WAIT),
            Err(error) if is_transient(&error) && run.plan.has_faults => {}
            // The delayed PUT of a dead broker looks like a running cluster.
            Err(RestoreError::Refused(reason))
                if reason.contains("segments are being written") && run.cluster.store.late_segment_at() > started => {}
            Err(error) => return run.report(format!("R10: {error:?}")),
        }
    }
}

fn is_transient(error: &RestoreError) -> bool {
    match error {
        RestoreError::Store(error) => error.is_transient(),
        RestoreError::Unfinished(cause) => is_transient(cause),
        RestoreError::Refused(_) => false,
    }
}

fn record(run: &Run, report: &RestoreReport, listed_from: Duration) {
    if report.was_restored_before {
        return;
    }
    run.check(losses::check_report(run, report, listed_from));
    run.history.borrow_mut().losses.add(run, report);
    run.count("shards taken from brokers", report.shards_from_brokers as u64);
    run.count("records in tails", report.tail_records);
    run.count("transactions committed by a restore", report.transactions_committed as u64);
    run.count("transactions aborted by a restore", report.transactions_aborted as u64);
    let setup = run.cluster.setup;
    let gaps = report.gaps.iter().filter(|gap| setup.topics.contains(&gap.topic.as_str()));
    let gaps = gaps.map(|gap| (setup.first_partition(&gap.topic) + gap.partition, gap.first_offset..gap.end_offset));
    if run.history.borrow_mut().gaps.insert(report.incarnation, gaps.collect()).is_some() {
        run.report(format!("R10: two commands have restored incarnation {}", report.incarnation));
    }
}
