//! `milepost health`: the problems that the console shows, with an exit code.

use anyhow::ensure;
use milepost_admin::reports::ReportRequest;
use serde_json::Value;

use crate::args::ReportArgs;
use crate::report_client::read_report;
use crate::table::print_report;

/// Runs `milepost health`.
///
/// # Errors
/// No broker responds, or a problem is a warning or critical.
pub async fn run(args: &ReportArgs) -> anyhow::Result<()> {
    let health: Value = read_report(&args.cluster, ReportRequest::Health).await?;
    print_report(&health, args.json, format_health)?;
    ensure!(health["healthy"] == true, "the cluster is not healthy");
    Ok(())
}

fn format_health(health: &Value) -> String {
    let [headline, detail] = ["headline", "detail"].map(|name| health["answer"][name].as_str().unwrap_or_default());
    let mut text = format!("{headline}\n{detail}\n");
    for problem in health["problems"].as_array().into_iter().flatten() {
        let [severity, title, advice] =
            ["severity", "title", "advice"].map(|name| problem[name].as_str().unwrap_or_default());
        text += &format!("\n{severity}: {title}\n  {advice}\n");
        text.extend(problem["command"].as_str().map(|command| format!("  {command}\n")));
    }
    text
}
