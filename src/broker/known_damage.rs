//! Keeps what this broker knows about damage in the bucket over a restart, in `damage.json` of the data directory.
//! Nothing else would find it again until the same bytes are read.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use milepost_base::runtime::spawn_blocking;
use milepost_cluster::cache::DamagedObjects;
use milepost_types::{BrokerEpoch, BrokerId, FormatLevel, ObjectId, Timestamp};
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tracing::warn;

use crate::broker::run::BrokerContext;

const FILE: &str = "damage.json";
const TICK: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_secs(60);

type PackedObject = (BrokerId, BrokerEpoch, u64, u16);

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct KnownDamage {
    /// The cluster id and the incarnation. A data directory may be used for another one later.
    cluster: String,
    /// Objects with records, and a damaged byte of each.
    ranges: Vec<(PackedObject, u64)>,
    /// See [`Rehearsal`](milepost_cluster::archive::Rehearsal).
    pub archive_intact_since_ms: Timestamp,
}

impl KnownDamage {
    /// A file that cannot be read does not stop the broker.
    pub fn load(data_dir: &Path, cluster: String) -> KnownDamage {
        let read = fs::read(data_dir.join(FILE)).and_then(|json| Ok(serde_json::from_slice::<KnownDamage>(&json)?));
        match read {
            Ok(known) if known.cluster == cluster => return known,
            Err(error) if error.kind() != io::ErrorKind::NotFound => warn!(%error, "{FILE} is ignored"),
            _ => {}
        }
        KnownDamage { cluster, ..KnownDamage::default() }
    }

    fn store(&self, data_dir: &Path) -> io::Result<()> {
        let temporary = data_dir.join(FILE).with_extension("json.new");
        let mut file = File::create(&temporary)?;
        file.write_all(&serde_json::to_vec(self)?)?;
        file.sync_all()?;
        fs::rename(temporary, data_dir.join(FILE))
    }

    /// Reports the known damage at once. The task stores each later change.
    pub fn keep(mut self, context: &BrokerContext, damaged: Arc<DamagedObjects>) -> JoinHandle<()> {
        self.ranges.iter().for_each(|(object, start)| damaged.report_earlier(ObjectId::from_packed(*object), *start));
        let (cluster, archive) = (context.cluster.clone(), context.recovery.archive.clone());
        let data_dir: Arc<Path> = context.config.data_dir.clone().into();
        tokio::spawn(async move {
            loop {
                sleep(TICK).await;
                let rehearsed = archive.status().rehearsal.map(|rehearsal| rehearsal.intact_since_ms);
                let known = KnownDamage {
                    cluster: self.cluster.clone(),
                    ranges: damaged.ranges().into_iter().map(|(object, start)| (object.to_packed(), start)).collect(),
                    archive_intact_since_ms: rehearsed.unwrap_or(self.archive_intact_since_ms),
                };
                if known == self || cluster.format_level() < FormatLevel::FIFTH {
                    continue;
                }
                let data_dir = data_dir.clone();
                match spawn_blocking(move || known.store(&data_dir).map(|()| known)).await {
                    Ok(Ok(stored)) => self = stored,
                    Ok(Err(error)) => {
                        warn!(%error, "{FILE} not written, retrying later");
                        sleep(RETRY_PAUSE).await;
                    }
                    Err(_) => return,
                }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_intact_file_of_the_same_cluster_is_loaded() {
        let dir = tempfile::tempdir().unwrap();
        let load = |cluster: &str| KnownDamage::load(dir.path(), cluster.to_owned());
        let (nothing, other) = (load("c-1"), load("c-2"));
        let ranges = vec![((BrokerId(1), BrokerEpoch(2), 3, 4), 5)];
        let known = KnownDamage { ranges, archive_intact_since_ms: 6, ..nothing.clone() };
        known.store(dir.path()).unwrap();
        let json = fs::read_to_string(dir.path().join(FILE)).unwrap();
        assert_eq!(json, r#"{"cluster":"c-1","ranges":[[[1,2,3,4],5]],"archive_intact_since_ms":6}"#);
        assert_eq!([load("c-1"), load("c-2")], [known, other]);
        fs::write(dir.path().join(FILE), &json[..20]).unwrap();
        assert_eq!(load("c-1"), nothing);
    }
}
