//! `milepost repair`: lists damaged and missing records, and gives them up if the operator accepts the loss.

use std::collections::BTreeSet;

use anyhow::{Context, bail, ensure};
use kafka_protocol::messages::DeleteRecordsRequest;
use serde::Serialize;
use serde_json::json;

use crate::api::{PackedObjects, PointerName, PointerSearch, REPAIR_TAG, RepairRequest, RepairResponse};
use crate::cli::any_broker::AnyBroker;
use crate::cli::kafka_client::{KafkaClient, listed_brokers};
use crate::cli::report_client::check_available;
use crate::cli::topic_names::TopicNames;
use crate::config::{ChangeArgs, HostPort};
use crate::lifecycle::Damage;
use crate::types::{ShardId, with_causes};

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct Finding {
    topic: String,
    partition: i32,
    #[serde(flatten)]
    damage: Damage,
}

struct Repair {
    client: KafkaClient,
    accept_loss: bool,
    findings: BTreeSet<Finding>,
    failures: usize,
}

/// Checks the objects that any broker has reported, and all records of `topics`.
///
/// # Errors
/// Damage remains, or not everything could be checked. Safe to repeat.
pub async fn run(topics: Vec<String>, accept_loss: bool, args: ChangeArgs) -> anyhow::Result<()> {
    let broker = AnyBroker::connect(&args).await?;
    let mut selected = Vec::new();
    for text in &topics {
        selected.extend(TopicNames::parse(text)?.resolve(&broker).await?);
    }
    let client = broker.client;
    let brokers = listed_brokers(&client.metadata(&[]).await?.1);
    let mut repair = Repair { client, accept_loss, findings: BTreeSet::new(), failures: 0 };
    let mut search = PointerSearch { objects: PackedObjects::new(), topics: selected, after: None };
    for (_, broker) in &brokers {
        let RepairResponse::Reported(objects) = repair.send(broker, &RepairRequest::Reported).await? else {
            bail!("{broker}: unexpected response")
        };
        search.objects.extend(objects);
    }
    let mut unsearched = Vec::new();
    for (_, broker) in &brokers {
        match repair.check_led_shards(broker, search.clone()).await {
            Ok(shards) => unsearched.push(shards),
            Err(e) => repair.fail(&e),
        }
    }
    let unsearched = unsearched.into_iter().reduce(|a, b| &a & &b);
    repair.print(args.json, repair.failures == 0 && unsearched.as_ref().is_some_and(BTreeSet::is_empty));
    ensure!(repair.failures == 0, "not all records were checked or repaired: see the errors above");
    check_available(&unsearched.context("the cluster has no live broker")?)?;
    ensure!(
        accept_loss || repair.findings.is_empty(),
        "restore these objects, or give up the listed offsets with --accept-loss"
    );
    for (_, broker) in brokers.iter().filter(|_| !search.objects.is_empty()) {
        if let Err(e) = repair.send(broker, &RepairRequest::Forget(search.objects.clone())).await {
            eprintln!("the broker may still report the damage: {}", with_causes(e.as_ref()));
        }
    }
    if !args.json {
        println!("{}", if repair.findings.is_empty() { "no damage found" } else { "repaired" });
    }
    if search.topics.is_empty() {
        eprintln!("only objects that brokers have reported were read: --topic or `milepost audit` reads the others");
    }
    Ok(())
}

impl Repair {
    /// Returns the shards that the broker does not lead.
    async fn check_led_shards(
        &mut self,
        broker: &HostPort,
        mut search: PointerSearch,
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
            for pointer in pointers {
                let PointerName { topic, partition, offset } = pointer.clone();
                match self.send(broker, &RepairRequest::Check { pointer, accept_loss: self.accept_loss }).await {
                    Ok(RepairResponse::Checked(damage)) => {
                        self.findings.extend(damage.map(|damage| Finding { topic, partition, damage }));
                    }
                    Ok(_) => bail!("{broker}: unexpected response"),
                    Err(e) => self.fail(&e.context(format!("{topic}-{partition} at offset {offset}"))),
                }
            }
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

    fn fail(&mut self, error: &anyhow::Error) {
        eprintln!("{}", with_causes(error.as_ref()));
        self.failures += 1;
    }

    fn print(&self, as_json: bool, is_complete: bool) {
        if as_json {
            return println!("{:#}", json!({ "damage": self.findings, "repaired": self.accept_loss && is_complete }));
        }
        for Finding { topic, partition, damage } in &self.findings {
            let lost: Vec<String> = damage.lost.iter().map(|(first, last)| format!("{first}..{last}")).collect();
            let lost =
                if lost.is_empty() { "no record lost".to_owned() } else { format!("offsets {}", lost.join(", ")) };
            let kind = if damage.is_missing { "missing" } else { "damaged" };
            println!("{topic}-{partition}  {lost}  {kind}  {}", damage.key);
        }
    }
}
