//! `milepost transactions`.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use clap::Subcommand;
use kafka_protocol::messages::{
    DescribeTransactionsRequest, InitProducerIdRequest, ListTransactionsRequest, TransactionalId,
};
use milepost_base::config::HostPort;
use milepost_base::runtime::now_ms;
use milepost_wire::protocol::ErrorCode;
use serde::Serialize;
use serde_json::json;

use crate::any_broker::{AnyBroker, Coordinator};
use crate::args::ChangeArgs;
use crate::kafka_client::{check_error, listed_brokers, metadata_request, string};
use crate::table::{optional, print_report, shortened, table};

#[derive(Debug, Subcommand)]
pub enum TransactionsCommand {
    /// Show the open transactions, oldest first
    List {
        /// Include transactional ids without an open transaction
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        args: ChangeArgs,
    },
    /// Show the state, producer and partitions of a transactional id
    Describe {
        transactional_id: String,
        #[command(flatten)]
        args: ChangeArgs,
    },
    /// Abort the open transaction of a transactional id, and fence its producer
    Abort {
        transactional_id: String,
        #[command(flatten)]
        args: ChangeArgs,
    },
}

const ONGOING: &str = "Ongoing";
/// In these states, a transaction stops consumers with `read_committed`.
const OPEN_STATES: [&str; 4] = [ONGOING, "PrepareCommit", "PrepareAbort", "PrepareEpochFence"];
const IDS_PER_REQUEST: usize = 500;

#[derive(Serialize)]
struct Transaction {
    transactional_id: String,
    state: String,
    producer_id: i64,
    producer_epoch: i16,
    /// `None` unless it is open.
    age_ms: Option<i64>,
    timeout_ms: i32,
    /// By topic.
    partitions: BTreeMap<String, Vec<i32>>,
}

pub async fn run(command: TransactionsCommand) -> anyhow::Result<()> {
    match command {
        TransactionsCommand::List { all, args } => {
            let broker = AnyBroker::connect(&args).await?;
            let transactions = broker.retry(|| list(&broker, all)).await?;
            print_report(&json!({ "transactions": transactions }), args.json, |_| format_table(&transactions))
        }
        TransactionsCommand::Describe { transactional_id: id, args } => {
            let transaction = find(&AnyBroker::connect(&args).await?, &id).await?;
            print_report(&transaction, args.json, |transaction| format_table(std::slice::from_ref(transaction)))
        }
        TransactionsCommand::Abort { transactional_id: id, args } => {
            let broker = AnyBroker::connect(&args).await?;
            let Transaction { state, timeout_ms, .. } = find(&broker, &id).await?;
            ensure!(state == ONGOING, "{id:?} has no transaction to abort: its state is {state}");
            broker.retry(|| fence(&broker, &id, timeout_ms)).await.with_context(|| format!("cannot fence {id:?}"))?;
            print_report(&json!({ "transactional_id": id, "fenced": true }), args.json, |_| {
                format!("the producer of {} is fenced, and what it had not committed is aborted\n", shortened(&id))
            })
        }
    }
}

/// Each broker lists the ids that it coordinates.
async fn list(broker: &AnyBroker, all: bool) -> anyhow::Result<Vec<Transaction>> {
    let states = if all { Vec::new() } else { OPEN_STATES.map(string).into() };
    let request = ListTransactionsRequest::default().with_state_filters(states);
    let mut transactions = Vec::new();
    for (_, address) in listed_brokers(&broker.send(&metadata_request(&[])).await?) {
        let response = broker.client.send(&address, &request).await?;
        check_error(response.error_code, None)?;
        for listed in response.transaction_states.chunks(IDS_PER_REQUEST) {
            let ids = listed.iter().map(|state| state.transactional_id.clone()).collect();
            transactions.extend(describe(broker, &address, ids).await?);
        }
    }
    transactions.retain(|transaction| all || transaction.age_ms.is_some());
    transactions.sort_by(|a, b| b.age_ms.cmp(&a.age_ms).then(a.transactional_id.cmp(&b.transactional_id)));
    Ok(transactions)
}

async fn find(broker: &AnyBroker, id: &str) -> anyhow::Result<Transaction> {
    let describing = broker.retry(|| async {
        describe(broker, &broker.coordinator(Coordinator::Transaction, id).await?, vec![string(id).into()]).await
    });
    describing.await?.pop().with_context(|| format!("transactional id {id:?} does not exist"))
}

/// Leaves out the ids that do not exist.
async fn describe(
    broker: &AnyBroker,
    coordinator: &HostPort,
    ids: Vec<TransactionalId>,
) -> anyhow::Result<Vec<Transaction>> {
    let request = DescribeTransactionsRequest::default().with_transactional_ids(ids);
    let mut states = broker.client.send(coordinator, &request).await?.transaction_states;
    states.retain(|state| state.error_code != ErrorCode::TransactionalIdNotFound.code());
    let transactions = states.into_iter().map(|state| {
        check_error(state.error_code, None)?;
        let is_open = OPEN_STATES.contains(&state.transaction_state.as_str());
        Ok(Transaction {
            transactional_id: state.transactional_id.to_string(),
            state: state.transaction_state.to_string(),
            producer_id: state.producer_id.0,
            producer_epoch: state.producer_epoch,
            age_ms: is_open.then(|| now_ms().saturating_sub(state.transaction_start_time_ms).max(0)),
            timeout_ms: state.transaction_timeout_ms,
            partitions: state.topics.into_iter().map(|topic| (topic.topic.to_string(), topic.partitions)).collect(),
        })
    });
    transactions.collect()
}

/// For a new producer epoch, the coordinator aborts the transaction in all its partitions.
async fn fence(broker: &AnyBroker, id: &str, timeout_ms: i32) -> anyhow::Result<()> {
    let request = InitProducerIdRequest::default().with_transactional_id(Some(string(id).into()));
    let coordinator = broker.coordinator(Coordinator::Transaction, id).await?;
    let response = broker.client.send(&coordinator, &request.with_transaction_timeout_ms(timeout_ms)).await?;
    check_error(response.error_code, None)
}

fn format_table(transactions: &[Transaction]) -> String {
    let rows = transactions.iter().map(|transaction| {
        let partitions = transaction.partitions.iter().map(|(topic, indexes)| {
            format!("{topic}:{}", indexes.iter().map(i32::to_string).collect::<Vec<_>>().join(","))
        });
        vec![
            shortened(&transaction.transactional_id),
            transaction.state.clone(),
            transaction.producer_id.to_string(),
            transaction.producer_epoch.to_string(),
            optional(transaction.age_ms.map(|ms| ms / 1000)),
            (transaction.timeout_ms / 1000).to_string(),
            partitions.collect::<Vec<_>>().join(" "),
        ]
    });
    let header = ["TRANSACTIONAL ID", "STATE", "PRODUCER", "EPOCH", "AGE (SECONDS)", "TIMEOUT", "PARTITIONS"];
    table(&header, &rows.collect::<Vec<_>>())
}
