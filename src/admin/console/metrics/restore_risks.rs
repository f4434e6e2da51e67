//! Metrics of what a restore would lack.

use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;

use super::encode_gauge_family;
use crate::console::SelfChecker;
use crate::console::screens::Severity;

pub(super) struct RestoreRisks(pub Arc<SelfChecker>);

impl fmt::Debug for RestoreRisks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RestoreRisks")
    }
}

impl Collector for RestoreRisks {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let check = self.0.run();
        let serious = check.findings.into_iter().filter(|finding| finding.severity >= Severity::Warning);
        let risks = serious.filter_map(|finding| Some(([("kind", finding.risk?)], 1.0)));
        encode_gauge_family(&mut encoder, "restore_risks", "1 for each warning about a restore", risks)?;
        let key = check.archive_keys.first().map_or("none".to_owned(), |id| format!("{id:016x}"));
        let help = "A hash of the key with which this broker would encrypt the log archive";
        encode_gauge_family(&mut encoder, "archive_key_info", help, [([("key", key)], 1.0)])
    }
}
