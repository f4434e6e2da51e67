//! `milepost connections`, `log-level` and `support-bundle`. They send their requests to the client listener of each broker.
//! A broker that fails does not hide the results of the others, but the exit code is then 1.

mod brokers;
mod connections;
mod log_level;
mod support_bundle;

use crate::config::diagnosis_args::DiagnosisCommand;

pub(crate) async fn run(command: DiagnosisCommand) -> anyhow::Result<()> {
    match command {
        DiagnosisCommand::Connections { filter, scope } => connections::run(filter, &scope).await,
        DiagnosisCommand::LogLevel { levels, reset, scope } => log_level::run(&levels, reset, &scope).await,
        DiagnosisCommand::SupportBundle { file, args } => support_bundle::run(&file, &args).await,
    }
}
