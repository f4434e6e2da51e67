//! `milepost repair`: lists damaged and missing records, and gives them up if the operator accepts the loss.

use std::collections::BTreeSet;

use anyhow::{Context, bail, ensure};
use kafka_protocol::messages::DeleteRecordsRequest;
use milepost_api::{PackedObjects, PointerName, PointerSearch, REPAIR_TAG, RepairRequest, RepairResponse};
use milepost_base::config::HostPort;
use milepost_records::lifecycle::{Damage, RepairMode};
use milepost_types::{ShardId, with_causes};
use serde::Serialize;
use serde_json::json;

use crate::any_broker::AnyBroker;
use crate::args::ChangeArgs;
use crate::kafka_client::{KafkaClient, listed_brokers};
use crate::report_client::check_available;
use crate::topic_names::TopicNames;

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct Finding {
    topic: String,
    partition: i32,
    #[serde(flatten)]
    damage: Damage,
}

/// The result of reading pointers, which changes no data.
#[derive(Default)]
struct Survey {
    /// Each with the leader of its shard.
    damaged: Vec<(HostPort, PointerName, Damage)>,
    failures: Vec<anyhow::Error>,
    /// The shards that no broker leads. `None` if no broker has responded.
    unsearched: Option<BTreeSet<ShardId>>,
}

struct Repair {
    client: KafkaClient,
    brokers: Vec<HostPort>,
}

/// Checks all records of `topics`, or without topics the objects that any broker has reported. `accept_loss` needs topics,
/// and changes no others.
///
/// # Errors
/// Damage remains, or not everything could be checked. Safe to repeat.
pub async fn run(topics: Vec<String>, accept_loss: bool, args: ChangeArgs) -> anyhow::Result<()> {
    let broker = AnyBroker::connect(&args).await?;
    let mut selected = Vec::new();
    for text in &topics {
        let names = TopicNames::parse(text)?;
        if accept_loss {
            names.refuse_empty_prefix()?;
        }
        selected.extend(names.resolve(&broker).await?);
    }
    let brokers = listed_brokers(&broker.client.metadata(&[]).await?.1).into_iter().map(|(_, address)| address);
    let repair = Repair { brokers: brokers.collect(), client: broker.client };
    let of_topics = if selected.is_empty() {
        None
    } else {
        let search = PointerSearch { objects: PackedObjects::new(), topics: selected.clone(), after: None };
        Some(repair.survey(&search, &[]).await)
    };
    // These include the objects that were just found. Topics share objects.
    let reported = PointerSearch { objects: repair.reported().await?, topics: Vec::new(), after: None };
    let of_reports = repair.survey(&reported, &selected).await;
    let (mut found, others) = match of_topics {
        Some(found) => (found, Some(of_reports)),
        None => (of_reports, None),
    };
    if let Some(others) = others.as_ref().filter(|_| accept_loss) {
        repair.give_up(&mut found, others).await;
    }
    found.print(args.json, accept_loss);
    ensure!(found.failures.is_empty(), "not all records were checked or repaired: see the errors above");
    check_available(found.unsearched.as_ref().context("the cluster has no live broker")?)?;
    ensure!(
        accept_loss || found.damaged.is_empty(),
        "restore these objects, or give up the listed offsets with --topic NAME --accept-loss"
    );
    if !args.json {
        println!("{}", if found.damaged.is_empty() { "no damage found" } else { "repaired" });
    }
    if others.as_ref().is_none_or(|others| others.is_complete() && others.damaged.is_empty()) {
        repair.forget(reported.objects).await;
    } else {
        eprintln!("brokers report damage in other topics, which were not changed: `milepost repair` lists it");
    }
    if selected.is_empty() {
        eprintln!("only objects that brokers have reported were read: --topic or `milepost audit` reads the others");
    }
    Ok(())
}

impl Repair {
    async fn reported(&self) -> anyhow::Result<PackedObjects> {
        let mut all = PackedObjects::new();
        for broker in &self.brokers {
            let RepairResponse::Reported(objects) = self.send(broker, &RepairRequest::Reported).await? else {
                bail!("{broker}: unexpected response")
            };
            all.extend(objects);
        }
        Ok(all)
    }

    async fn forget(&self, objects: PackedObjects) {
        for broker in self.brokers.iter().filter(|_| !objects.is_empty()) {
            if let Err(e) = self.send(broker, &RepairRequest::Forget(objects.clone())).await {
                eprintln!("the broker may still report the damage: {}", with_causes(e.as_ref()));
            }
        }
    }

    async fn survey(&self, search: &PointerSearch, skipped_topics: &[String]) -> Survey {
        let (mut survey, mut unsearched) = (Survey::default(), Vec::new());
        for broker in &self.brokers {
            match self.survey_led_shards(broker, search.clone(), skipped_topics, &mut survey).await {
                Ok(shards) => unsearched.push(shards),
                Err(e) => survey.failures.push(e),
            }
        }
        Survey { unsearched: unsearched.into_iter().reduce(|a, b| &a & &b), ..survey }
    }

    /// Returns the shards that the broker does not lead.
    async fn survey_led_shards(
        &self,
        broker: &HostPort,
        mut search: PointerSearch,
        skipped_topics: &[String],
        survey: &mut Survey,
    ) -> anyhow::Result<BTreeSet<ShardId>> {
        let mut not_led = BTreeSet::new();
        loop {
            let response = self.send(broker, &RepairRequest::Find(search.clone())).await?;
            let RepairResponse::Found { pointers, unsearched } = response else {
                bail!("{broker}: unexpected response")
            };
            not_led.extend(unsearched);
            let Some(last) = pointers.last() else { return Ok(not_led) };
            search.after = Some(last.clone());
            for pointer in pointers.into_iter().filter(|pointer| !skipped_topics.contains(&pointer.topic)) {
                match self.check(broker, &pointer, RepairMode::Check).await {
                    Ok(damage) => survey.damaged.extend(damage.map(|damage| (broker.clone(), pointer, damage))),
                    Err(e) => survey.failures.push(e),
                }
            }
        }
    }

    /// `found` keeps the pointers that were replaced. `others` is the damage of the topics that are not selected.
    async fn give_up(&self, found: &mut Survey, others: &Survey) {
        let shared = BTreeSet::from_iter(others.damaged.iter().map(|(.., damage)| &damage.key));
        for (broker, pointer, damage) in std::mem::take(&mut found.damaged) {
            let is_shared = !others.is_complete() || shared.contains(&damage.key);
            let mode = if is_shared { RepairMode::GiveUpPointer } else { RepairMode::GiveUpObject };
            match self.check(&broker, &pointer, mode).await {
                Ok(damage) => found.damaged.extend(damage.map(|damage| (broker, pointer, damage))),
                Err(e) => found.failures.push(e),
            }
        }
    }

    async fn check(
        &self,
        broker: &HostPort,
        pointer: &PointerName,
        mode: RepairMode,
    ) -> anyhow::Result<Option<Damage>> {
        let request = RepairRequest::Check {
            pointer: pointer.clone(),
            accept_loss: mode != RepairMode::Check,
            is_shared: mode == RepairMode::GiveUpPointer,
        };
        let PointerName { topic, partition, offset } = pointer;
        match self.send(broker, &request).await.with_context(|| format!("{topic}-{partition} at offset {offset}"))? {
            RepairResponse::Checked(damage) => Ok(damage),
            _ => bail!("{broker}: unexpected response"),
        }
    }

    async fn send(&self, broker: &HostPort, request: &RepairRequest) -> anyhow::Result<RepairResponse> {
        let request =
            DeleteRecordsRequest::default().with_unknown_tagged_field(REPAIR_TAG, serde_json::to_vec(request)?.into());
        let response = self.client.send(broker, &request).await?;
        let field = response.unknown_tagged_fields.get(&REPAIR_TAG);
        let field = field.with_context(|| format!("{broker} has a release without `repair`: upgrade it first"))?;
        let result: Result<RepairResponse, String> = serde_json::from_slice(field)?;
        result.map_err(anyhow::Error::msg).with_context(|| broker.to_string())
    }
}

impl Survey {
    fn is_complete(&self) -> bool {
        self.failures.is_empty() && self.unsearched.as_ref().is_some_and(BTreeSet::is_empty)
    }

    fn print(&self, as_json: bool, is_given_up: bool) {
        self.failures.iter().for_each(|error| eprintln!("{}", with_causes(error.as_ref())));
        let findings = BTreeSet::from_iter(self.damaged.iter().map(|(_, pointer, damage)| Finding {
            topic: pointer.topic.clone(),
            partition: pointer.partition,
            damage: damage.clone(),
        }));
        if as_json {
            return println!("{:#}", json!({ "damage": findings, "repaired": is_given_up && self.is_complete() }));
        }
        for Finding { topic, partition, damage } in &findings {
            let lost: Vec<String> = damage.lost.iter().map(|(first, last)| format!("{first}..{last}")).collect();
            let lost =
                if lost.is_empty() { "no record lost".to_owned() } else { format!("offsets {}", lost.join(", ")) };
            let kind = if damage.is_missing { "missing" } else { "damaged" };
            println!("{topic}-{partition}  {lost}  {kind}  {}", damage.key);
        }
    }
}
