//! Prints offset and key of the first records of partition 0.

use anyhow::Result;
use rdkafka::consumer::Consumer;
use rdkafka::{Message, Offset, TopicPartitionList};

use crate::args::Args;
use crate::client;

pub fn run(mut args: Args) -> Result<()> {
    let consumer = client::consumer(&args.required("bootstrap")?, "keys")?;
    let mut assignment = TopicPartitionList::new();
    assignment.add_partition_offset(&args.required("topic")?, 0, Offset::Beginning)?;
    let records = args.required("records")?.parse()?;
    args.finish()?;
    consumer.assign(&assignment)?;
    for message in consumer.iter().take(records) {
        let message = message?;
        println!("{} {}", message.offset(), String::from_utf8_lossy(message.key().unwrap_or_default()));
    }
    Ok(())
}
