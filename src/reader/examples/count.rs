//! Counts the committed records of a topic.
//!
//!     cargo run -p milepost-reader --example count -- 127.0.0.1 9092 orders

use milepost_reader::{Client, ClientConfig, Isolation, Reader, ReaderConfig, Tcp};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let [_, host, port, topic] = &Vec::from_iter(std::env::args())[..] else {
        return Err("usage: count HOST PORT TOPIC".into());
    };
    // For a secured listener, set the fields `tls` and `login` of the configuration.
    let client = Client::new(ClientConfig::new("count", Tcp));
    let reader = Reader::new(client, vec![(host.clone(), port.parse()?)], ReaderConfig::default());
    let mut reading = reader.read_all(topic, Isolation::ReadCommitted).await?;
    let (mut records, mut bytes) = (0_u64, 0);
    while let Some(chunks) = reading.next().await? {
        for record in chunks.iter().flat_map(|chunk| chunk.records()) {
            records += 1;
            bytes += record?.value.map_or(0, |value| value.len());
        }
    }
    println!("{records} records, {bytes} bytes of values, {} bytes from the bucket", reading.bytes().from_bucket);
    Ok(())
}
