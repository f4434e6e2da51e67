//! Names the shards that cannot recover, with their topics and groups.

use std::collections::BTreeSet;

use milepost_cluster::metadata::{CONSUMER_OFFSETS, RootState, TRANSACTION_STATE, is_internal};
use milepost_security::Resource;

use super::Severity::Critical;
use super::problems::Problems;
use super::shards::{ShardHealth, shard_names};
use crate::console::collector::Histories;
use crate::console::html::units::{list, quoted};

const NAMES_MAX: usize = 20;

impl Problems {
    pub(super) fn check_lost_shards(
        &mut self,
        shards: &[ShardHealth],
        root: &RootState,
        histories: &Histories,
        is_visible: impl Fn(Resource<'_>) -> bool,
    ) {
        let lost = Vec::from_iter(shards.iter().filter(|shard| shard.is_lost));
        if lost.is_empty() {
            return;
        }
        let ids = BTreeSet::from_iter(lost.iter().map(|shard| shard.report.shard));
        let mut advice =
            "The data directories of a majority of the voters are lost, so no election can succeed.".to_owned();
        let topics = root.live_topics().filter(|topic| topic.placement.iter().any(|shard| ids.contains(shard)));
        let topics = topics.map(|topic| topic.name.as_str()).filter(|name| !is_internal(name));
        advice += &examples("topics", topics.filter(|name| is_visible(Resource::Topic(name))));
        for (name, users) in [(CONSUMER_OFFSETS, "groups"), (TRANSACTION_STATE, "transactional ids")] {
            let Some(topic) = root.topic_by_name(name) else { continue };
            let (stopped, all) =
                (topic.placement.iter().filter(|shard| ids.contains(shard)).count(), topic.placement.len());
            if stopped > 0 {
                advice += &format!(" The {users} in {stopped} of {all} partitions of {name} are unavailable.");
            }
        }
        let checks = histories.0.values().filter_map(|history| history.check.as_ref());
        let groups = checks.flat_map(|check| &check.stranded_groups).filter(|(shard, _)| ids.contains(shard));
        let groups = BTreeSet::from_iter(groups.map(|(_, group)| group.as_str()));
        advice += &examples("groups", groups.into_iter().filter(|name| is_visible(Resource::Group(name))));
        advice += " To get everything back from the bucket, run `milepost restore --verify` with the settings of a broker. Then stop \
                   all brokers, run `milepost restore --execute`, and start them again.";
        self.add(Critical, format!("{} cannot recover.", shard_names(&lost)), &advice, None).link =
            Some("recovery".to_owned());
    }
}

fn examples<'a>(noun: &str, names: impl Iterator<Item = &'a str>) -> String {
    let names = Vec::from_iter(names.take(NAMES_MAX).map(quoted));
    if names.is_empty() { String::new() } else { format!(" The unavailable {noun} include {}.", list(&names)) }
}

#[cfg(test)]
mod tests {
    use milepost_cluster::metadata::sample;
    use milepost_types::ShardId;

    use super::*;
    use crate::status::ShardReport;
    use crate::status::tolerance::Tolerance;

    #[test]
    fn a_lost_shard_is_one_problem_with_its_visible_topics_and_the_remedy() {
        let mut view = sample::brokers(&["a", "b", "c"]);
        sample::create_shard(&mut view, [1]);
        for (id, name) in (1..).zip(["own", "foreign", CONSUMER_OFFSETS]) {
            sample::topic(&mut view, name, id, 1, 1);
        }
        sample::join_with_directory(&mut view, 0, "a", "emptied");
        let (shard, replicas) = (ShardId(1), Vec::new());
        let (leader, preferred, term, committed) = (None, None, None, None);
        let report = ShardReport {
            shard,
            replication_factor: 1,
            partitions: 3,
            leader,
            preferred,
            term,
            committed,
            replicas,
            moving: false,
        };
        let shards =
            [ShardHealth { report: &report, tolerance: &Tolerance::new(&view, shard, None, &Default::default()) }];
        let mut problems = Problems { found: Vec::new(), bootstrap: String::new() };
        problems.check_lost_shards(&shards, &view, &Histories::default(), |of| matches!(of, Resource::Topic("own")));
        problems.check_shards(&shards, None);
        let [problem] = &problems.found[..] else { panic!("{:?}", problems.found) };
        assert_eq!(problem.title, "Shard 1 cannot recover.");
        let parts = ["own", "foreign", "groups in 1 of 1 partitions", "milepost restore --execute"];
        assert_eq!(parts.map(|part| problem.advice.contains(part)), [true, false, true, true], "{}", problem.advice);
    }
}
