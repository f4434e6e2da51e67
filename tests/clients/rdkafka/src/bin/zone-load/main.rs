//! Unmodified clients in one zone: a producer that writes to all partitions of a topic at a constant rate, and
//! consumers that read some of them, either assigned manually or as members of a group. The cross-zone benchmark runs
//! one of these in each zone.
//!
//! ```text
//! zone-load wait    --bootstrap HOSTS --brokers N
//! zone-load create  --bootstrap HOSTS --topic T --partitions N [--configs NAME=VALUE,…]
//! zone-load run     --bootstrap HOSTS --consumer-bootstrap HOSTS --zone az1 --topic T --partitions N
//!                   --bytes-per-second N [--read 0,3,6 | --group G] [--readers N] [--from end] [--linger-ms N] [--value-bytes N]
//!                   [--acks all]
//! ```
//! If a zone has several readers, each is in its own group. `run` prints `ready` when its readers have partitions, and
//! starts to write on the input line `begin`. On `mark` it prints its counters as one line of JSON; on `halt` it stops
//! writing and prints them once every record has a result. It ends when its input is closed, so it never outlives its
//! parent.

mod reader;
mod tally;
mod writer;

use std::io::{BufRead, Write};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use rdkafka::admin::{NewTopic, TopicReplication};
use rdkafka_cases::args::Args;
use rdkafka_cases::client;

use crate::reader::Share;
use crate::tally::Tally;

const READY_MAX: Duration = Duration::from_secs(120);

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("zone-load: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<()> {
    let mut words = std::env::args().skip(1);
    let command = words.next().context("no command: wait, create or run")?;
    let args = Args::parse(words)?;
    match command.as_str() {
        "create" => create(args),
        "wait" => wait(args),
        "run" => serve(args),
        other => bail!("unknown command {other}"),
    }
}

/// Waits until the broker returns this number of brokers.
fn wait(mut args: Args) -> Result<()> {
    let (bootstrap, brokers) = (args.required("bootstrap")?, args.optional("brokers", 1)?);
    args.finish()?;
    let (admin, started) = (client::admin(&bootstrap, "zone-load")?, Instant::now());
    loop {
        let metadata = admin.inner().fetch_metadata(None, Duration::from_secs(2));
        if metadata.is_ok_and(|metadata| metadata.brokers().len() >= brokers) {
            return Ok(());
        }
        ensure!(started.elapsed() < READY_MAX, "{bootstrap} does not name {brokers} brokers after {READY_MAX:?}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn create(mut args: Args) -> Result<()> {
    let (bootstrap, topic) = (args.required("bootstrap")?, args.required("topic")?);
    let partitions = args.optional("partitions", 1)?;
    let configs = args.list("configs");
    args.finish()?;
    let mut topic = NewTopic::new(&topic, partitions, TopicReplication::Fixed(-1));
    for config in &configs {
        let (name, value) = config.split_once('=').with_context(|| format!("{config} is not NAME=VALUE"))?;
        topic = topic.set(name, value);
    }
    let admin = client::admin(&bootstrap, "zone-load")?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(client::create_topic_with(&admin, topic))
}

fn serve(mut args: Args) -> Result<()> {
    let (bootstrap, topic, zone) = (args.required("bootstrap")?, args.required("topic")?, args.required("zone")?);
    let plan = writer::Plan {
        topic: topic.clone(),
        partitions: args.optional("partitions", 1)?,
        bytes_per_second: args.optional("bytes-per-second", 0)?,
        value_bytes: args.optional("value-bytes", 1000)?,
    };
    let linger_ms: u32 = args.optional("linger-ms", 5)?;
    let acks = args.optional("acks", "all".to_owned())?;
    let refresh_ms: u32 = args.optional("refresh-ms", 300_000)?;
    let consumer_bootstrap = args.optional("consumer-bootstrap", bootstrap.clone())?;
    let from = reader::parse(&args.optional("from", "end".to_owned())?)?;
    let readers = args.optional("readers", 1)?;
    let read: Vec<i32> = args.list("read").iter().map(|word| word.parse()).collect::<Result<_, _>>()?;
    let group: String = args.optional("group", String::new())?;
    args.finish()?;

    let tally = Arc::new(Tally::default());
    let client_id = format!("zone-load,zone={zone}");
    let mut config = client::consumer_config(&consumer_bootstrap, &client_id);
    config.set("client.rack", &zone);
    for reader in 0..readers {
        let of_group = format!("{group}-{reader}");
        let share = match group.is_empty() {
            false => Share::Group(&of_group),
            true if read.is_empty() => break,
            true => Share::Partitions(&read, from),
        };
        reader::start(&config, &topic, &share, READY_MAX, Arc::clone(&tally))?;
    }
    let mut config = client::config(&bootstrap, &client_id);
    config.set("acks", acks).set("linger.ms", linger_ms.to_string()).set("message.timeout.ms", "60000");
    config.set("topic.metadata.refresh.interval.ms", refresh_ms.to_string());
    let writer = writer::Writer::new(&config, plan, Arc::clone(&tally))?;
    execute_commands(&writer, &tally)
}

/// Executes the commands of the input until it is closed.
fn execute_commands(writer: &writer::Writer, tally: &Tally) -> Result<()> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "ready")?;
    out.flush()?;
    for line in std::io::stdin().lock().lines() {
        match line?.as_str() {
            "begin" => writer.begin(),
            "mark" => writeln!(out, "{}", tally.summary())?,
            "halt" => {
                writer.halt()?;
                writeln!(out, "{}", tally.summary())?;
            }
            other => bail!("unknown command {other}"),
        }
        out.flush()?;
    }
    Ok(())
}
