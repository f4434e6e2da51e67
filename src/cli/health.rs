//! `milepost health`: the problems that the console shows, with an exit code.

use anyhow::ensure;

use crate::cli::snapshot::read_cluster;
use crate::cli::table::print_report;
use crate::config::ReportArgs;
use crate::console::Health;

/// Runs `milepost health`.
///
/// # Errors
/// No broker responds, or a problem is a warning or critical.
pub async fn run(args: &ReportArgs) -> anyhow::Result<()> {
    let health = Health::collect(&read_cluster(&args.cluster).await?).await;
    print_report(&health, args.json, format_health)?;
    ensure!(health.healthy, "the cluster is not healthy");
    Ok(())
}

fn format_health(health: &Health) -> String {
    let mut text = format!("{}\n{}\n", health.answer.headline, health.answer.detail);
    for problem in &health.problems {
        text += &format!("\n{}: {}\n  {}\n", problem.severity.class(), problem.title, problem.advice);
        text.extend(problem.command.iter().map(|command| format!("  {command}\n")));
    }
    text
}
