//! The formats of `milepost read`.

use std::io::Write;

use anyhow::Context;
use milepost_reader::{Batch, Chunk, Record};

use crate::json_record;
use crate::read::args::OutputFormat;
use crate::table::escaped;

#[derive(Clone)]
pub(super) struct Printer {
    pub format: OutputFormat,
    pub is_terminal: bool,
    /// Whether JSON has the field `topic`.
    pub names_topic: bool,
    /// Printed so far.
    pub records: u64,
    pub records_max: u64,
}

impl Printer {
    pub fn is_done(&self) -> bool {
        self.records >= self.records_max
    }

    pub fn print(&mut self, topic: &str, chunk: &Chunk, out: &mut impl Write) -> anyhow::Result<()> {
        for batch in &chunk.batches {
            if self.format == OutputFormat::Batches {
                out.write_all(batch.bytes())?;
                self.records += batch.record_count() as u64;
            } else if !self.is_done() {
                let place = || format!("partition {}, batch at offset {}", chunk.partition, batch.offsets().start);
                self.print_records(topic, chunk, batch, out).with_context(place)?;
            }
        }
        Ok(())
    }

    fn print_records(&mut self, topic: &str, chunk: &Chunk, batch: &Batch, out: &mut impl Write) -> anyhow::Result<()> {
        let mut json = Vec::new();
        for record in batch.records() {
            let record = record?;
            if self.is_done() || !chunk.offsets.contains(&record.offset) {
                continue;
            }
            self.write_line(topic, chunk.partition, &record, &mut json, out)?;
            self.records += 1;
        }
        Ok(())
    }

    /// Does not count the record. `json` is a buffer.
    pub fn write_line(
        &self,
        topic: &str,
        partition: i32,
        record: &Record,
        json: &mut Vec<u8>,
        out: &mut impl Write,
    ) -> anyhow::Result<()> {
        let line = if self.format == OutputFormat::Json {
            json.clear();
            json_record::encode(json, partition, record)?;
            if self.names_topic {
                json.pop();
                write!(json, r#","topic":{}}}"#, serde_json::to_string(topic)?)?;
            }
            json.as_slice()
        } else {
            record.value.as_deref().unwrap_or_default()
        };
        if self.is_terminal {
            out.write_all(for_terminal(line).as_bytes())?;
        } else {
            out.write_all(line)?;
        }
        Ok(out.write_all(b"\n")?)
    }
}

/// A record must not control the terminal.
fn for_terminal(line: &[u8]) -> String {
    escaped(&String::from_utf8_lossy(line))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_terminal_gets_no_escape_sequences() {
        assert_eq!(super::for_terminal(b"\x1b[2J\r\t\xe2\x80\xae\xff"), "\\u001b[2J\\u000d\t\\u202e\u{fffd}");
    }
}
