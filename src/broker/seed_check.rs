//! Ends a broker whose seeds belong to another cluster.
//!
//! Before a broker joins, it can compare its store only with the seeds that listen already. So brokers that start at the
//! same time with different stores create several clusters, and the smaller ones must end.

use std::time::Duration;

use futures::future::join_all;
use milepost_base::config::HostPort;
use milepost_cluster::metadata::Cluster;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::broker::StartError;
use crate::broker::run::BrokerContext;

const SEED_TIMEOUT: Duration = Duration::from_secs(2);
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Confirmed,
    Open,
    Outnumbered,
}

/// Compares once, before the broker accepts clients. If the result is open, a task continues, and may fail the broker.
pub(super) async fn check_seeds(
    context: &BrokerContext,
    background: &mut Vec<JoinHandle<()>>,
) -> Result<(), StartError> {
    let BrokerContext { config, cluster, recovery, .. } = context;
    let own = cluster.view().broker(config.broker_id).map(|broker| broker.internal_address.clone());
    let seeds = config.seeds.iter().map(HostPort::to_string).filter(|seed| Some(seed) != own.as_ref());
    let check = SeedCheck { cluster: cluster.clone(), seeds: seeds.collect(), store: config.store.to_string() };
    if check.is_confirmed().await? {
        return Ok(());
    }
    let refusal = recovery.refusal.clone();
    background.push(tokio::spawn(async move {
        if let Err(error) = check.repeat().await {
            refusal.send_replace(Some(error.to_string()));
        }
    }));
    Ok(())
}

struct SeedCheck {
    cluster: Cluster,
    /// Without this broker.
    seeds: Vec<String>,
    store: String,
}

impl SeedCheck {
    async fn repeat(&self) -> Result<(), StartError> {
        let mut pause = PAUSE_MIN;
        loop {
            sleep(pause).await;
            if self.is_confirmed().await? {
                return Ok(());
            }
            pause = PAUSE_MAX.min(pause * 5 / 4);
        }
    }

    async fn is_confirmed(&self) -> Result<bool, StartError> {
        let brokers = || self.cluster.view().brokers().count();
        // No responses could change the verdict, so a restart does not wait for a seed that is down.
        if brokers() > self.seeds.len() {
            return Ok(true);
        }
        let client = self.cluster.node().client();
        let responses = join_all(self.seeds.iter().map(|seed| client.is_same_cluster(seed, SEED_TIMEOUT))).await;
        let responses = Vec::from_iter(responses.into_iter().map(Result::ok));
        match judge(&responses, brokers()) {
            Verdict::Outnumbered => {
                let foreign = self.seeds.iter().zip(responses).filter(|(_, is_same)| *is_same == Some(false));
                let seeds = Vec::from_iter(foreign.map(|(seed, _)| seed.as_str())).join(", ");
                Err(StartError::ForeignSeeds { seeds, store: self.store.clone() })
            }
            verdict => Ok(verdict == Verdict::Confirmed),
        }
    }
}

/// Takes for each seed whether it belongs to this cluster, or `None` without a response, and the size of this cluster.
fn judge(responses: &[Option<bool>], brokers: usize) -> Verdict {
    let foreign = responses.iter().filter(|is_same| **is_same == Some(false)).count();
    if foreign > responses.len() / 2 && foreign >= brokers {
        Verdict::Outnumbered
    // While a broker is alone, a name for all brokers leads to itself.
    } else if brokers > 1 && responses.iter().all(|is_same| *is_same == Some(true)) {
        Verdict::Confirmed
    } else {
        Verdict::Open
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: Option<bool> = Some(true);
    const FOREIGN: Option<bool> = Some(false);

    #[test]
    fn a_cluster_ends_if_most_seeds_are_foreign_and_it_has_no_more_brokers_than_those() {
        assert_eq!(judge(&[FOREIGN], 1), Verdict::Outnumbered);
        assert_eq!(judge(&[FOREIGN, FOREIGN, None], 2), Verdict::Outnumbered);
        assert_eq!(judge(&[FOREIGN, FOREIGN, None], 3), Verdict::Open);
        assert_eq!(judge(&[FOREIGN, None], 1), Verdict::Open);
        assert_eq!(judge(&[FOREIGN, OWN], 2), Verdict::Open);
    }

    #[test]
    fn the_comparison_continues_until_each_seed_has_responded_and_another_broker_has_joined() {
        assert_eq!(judge(&[OWN, OWN], 2), Verdict::Confirmed);
        assert_eq!(judge(&[OWN, None], 2), Verdict::Open);
        assert_eq!(judge(&[OWN], 1), Verdict::Open);
    }
}
