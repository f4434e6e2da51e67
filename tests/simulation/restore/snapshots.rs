//! Snapshots of the data directories of all brokers.

use std::fs;
use std::path::{Path, PathBuf};

use crate::cluster::SimulatedCluster;

pub struct Snapshots {
    directory: PathBuf,
    /// The claims that had been stored by then.
    claims: usize,
}

impl Snapshots {
    pub fn take(cluster: &SimulatedCluster, name: &str) -> Snapshots {
        let directory = PathBuf::from(name);
        for data_dir in cluster.broker_ids().map(|broker| cluster.data_dir(broker)) {
            replace(&data_dir, &directory.join(&data_dir));
        }
        Snapshots { directory, claims: cluster.store.claim_count() }
    }

    /// They may have a claim that was not stored yet, and the last one may be only in a minority of the buckets.
    pub fn are_outdated(&self, cluster: &SimulatedCluster) -> bool {
        cluster.store.claim_count() > self.claims + 2
    }

    /// No broker may run.
    pub fn mount(&self, cluster: &SimulatedCluster) {
        for data_dir in cluster.broker_ids().map(|broker| cluster.data_dir(broker)) {
            replace(&self.directory.join(&data_dir), &data_dir);
        }
    }
}

fn replace(from: &Path, to: &Path) {
    milepost_raft::simulation::copy_disks(from, to);
    if to.exists() {
        fs::remove_dir_all(to).expect("the directory is writable");
    }
    copy_files(from, to).expect("the directory is writable");
}

fn copy_files(from: &Path, to: &Path) -> std::io::Result<()> {
    if from.is_dir() {
        fs::create_dir_all(to)?;
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            copy_files(&from.join(&name), &to.join(&name))?;
        }
    } else if from.exists() {
        fs::copy(from, to)?;
    }
    Ok(())
}
