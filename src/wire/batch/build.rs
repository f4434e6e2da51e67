//! Builds record batches like those of producers, and control batches for transaction markers.

use std::io::{self, BufWriter, Write};

use bytes::Bytes;
use milepost_types::{LeaderEpoch, Producer, Timestamp, varint};

use super::header::{CRC, CRC_START, LENGTH_OVERHEAD_BYTES};
use super::records::Record;
use super::{Attributes, Codec, HEADER_BYTES, NO_PRODUCER, NO_SEQUENCE, crc};

/// Block size of the Java snappy stream format.
const SNAPPY_BLOCK_BYTES: usize = 32 * 1024;

/// A record for a new batch.
#[derive(Debug, Clone, Copy)]
pub struct NewRecord<'a> {
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    pub timestamp: Timestamp,
    pub headers: &'a [(&'a [u8], Option<&'a [u8]>)],
}

impl<'a> NewRecord<'a> {
    pub fn new(key: &'a [u8], value: &'a [u8], timestamp: Timestamp) -> Self {
        NewRecord { key: Some(key), value: Some(value), timestamp, headers: &[] }
    }

    /// A record without a key.
    pub fn value(value: &'a [u8], timestamp: Timestamp) -> Self {
        NewRecord { key: None, value: Some(value), timestamp, headers: &[] }
    }
}

/// The header fields that do not follow from the records.
#[derive(Debug, Clone, Copy)]
pub struct BatchOptions {
    pub producer: Producer,
    pub base_sequence: i32,
    pub codec: Codec,
    pub transactional: bool,
    pub control: bool,
}

impl Default for BatchOptions {
    fn default() -> Self {
        BatchOptions {
            producer: NO_PRODUCER,
            base_sequence: NO_SEQUENCE,
            codec: Codec::None,
            transactional: false,
            control: false,
        }
    }
}

/// Builds a batch with base offset 0 and without a leader epoch. The base timestamp is that of the first record.
///
/// # Panics
/// If the number of records or bytes does not fit an `i32`.
pub fn batch(records: &[NewRecord<'_>], options: &BatchOptions) -> Bytes {
    let mut out = without_crc((0..).zip(records.iter().copied()), options);
    write_crc(&mut out);
    Bytes::from(out)
}

/// As [`batch`], for decoded records. Their offset deltas are ignored.
pub fn batch_of<'a>(records: impl Iterator<Item = &'a Record> + Clone, options: &BatchOptions) -> Bytes {
    let headers: Vec<Vec<_>> = records
        .clone()
        .map(|record| record.headers.iter().map(|(key, value)| (&key[..], value.as_deref())).collect())
        .collect();
    let records = records.zip(&headers).map(|(record, headers)| NewRecord {
        key: record.key.as_deref(),
        value: record.value.as_deref(),
        timestamp: record.timestamp,
        headers,
    });
    batch(&records.collect::<Vec<_>>(), options)
}

/// As [`batch`], for records with their offset deltas.
pub(super) fn without_crc<'a>(
    records: impl Iterator<Item = (i32, NewRecord<'a>)> + Clone,
    options: &BatchOptions,
) -> Vec<u8> {
    let count = i32::try_from(records.clone().count()).expect("the record count fits an i32");
    let base_timestamp = records.clone().next().map_or(-1, |(_, record)| record.timestamp);
    let max_timestamp = records.clone().map(|(_, record)| record.timestamp).max().unwrap_or(-1);
    let mut plain = Vec::new();
    let mut last_offset_delta: i32 = -1;
    for (delta, record) in records {
        put_record(&mut plain, &record, delta, record.timestamp.wrapping_sub(base_timestamp));
        last_offset_delta = delta;
    }
    let payload = compress(options.codec, plain, None);
    let length =
        i32::try_from(HEADER_BYTES - LENGTH_OVERHEAD_BYTES + payload.len()).expect("the batch length fits an i32");

    let mut out = Vec::with_capacity(HEADER_BYTES + payload.len());
    out.extend_from_slice(&0i64.to_be_bytes());
    out.extend_from_slice(&length.to_be_bytes());
    out.extend_from_slice(&(-1i32).to_be_bytes());
    out.push(2);
    out.extend_from_slice(&[0; 4]);
    out.extend_from_slice(&attributes(options).to_be_bytes());
    out.extend_from_slice(&last_offset_delta.to_be_bytes());
    out.extend_from_slice(&base_timestamp.to_be_bytes());
    out.extend_from_slice(&max_timestamp.to_be_bytes());
    out.extend_from_slice(&options.producer.id.to_be_bytes());
    out.extend_from_slice(&options.producer.epoch.to_be_bytes());
    out.extend_from_slice(&options.base_sequence.to_be_bytes());
    out.extend_from_slice(&count.to_be_bytes());
    out.extend_from_slice(&payload);
    out
}

/// Builds the control batch that ends a transaction (Kafka: `EndTransactionMarker`, version 0). All brokers build the
/// same bytes.
pub fn end_transaction_marker(
    producer: Producer,
    commit: bool,
    coordinator_epoch: LeaderEpoch,
    timestamp: Timestamp,
) -> Bytes {
    const VERSION: [u8; 2] = [0, 0];
    let key = [VERSION, i16::from(commit).to_be_bytes()].concat();
    let value = [&VERSION[..], &coordinator_epoch.0.to_be_bytes()].concat();
    let options = BatchOptions { producer, transactional: true, control: true, ..BatchOptions::default() };
    batch(&[NewRecord::new(&key, &value, timestamp)], &options)
}

/// Computes the CRC of a batch and writes it into the header. All other bytes must be final.
///
/// # Panics
/// If `batch` is shorter than a header.
pub fn write_crc(batch: &mut [u8]) {
    let sum = crc::crc32c(&[&batch[CRC_START..]]);
    batch[CRC].copy_from_slice(&sum.to_be_bytes());
}

fn attributes(options: &BatchOptions) -> i16 {
    let codec = options.codec.number();
    let transactional = if options.transactional { Attributes::TRANSACTIONAL } else { 0 };
    let control = if options.control { Attributes::CONTROL } else { 0 };
    codec | transactional | control
}

fn put_record(out: &mut Vec<u8>, record: &NewRecord<'_>, offset_delta: i32, timestamp_delta: i64) {
    let mut body = vec![0];
    varint::put_signed(&mut body, timestamp_delta);
    varint::put_signed(&mut body, offset_delta.into());
    put_field(&mut body, record.key);
    put_field(&mut body, record.value);
    varint::put_signed(&mut body, record.headers.len() as i64);
    for &(name, value) in record.headers {
        put_field(&mut body, Some(name));
        put_field(&mut body, value);
    }
    put_field(out, Some(&body));
}

fn put_field(out: &mut Vec<u8>, field: Option<&[u8]>) {
    let Some(bytes) = field else {
        return varint::put_signed(out, -1);
    };
    varint::put_signed(out, i32::try_from(bytes.len()).expect("the record length fits an i32").into());
    out.extend_from_slice(bytes);
}

/// `level` is the compression level of the codec; for gzip -1 is the default.
pub(super) fn compress(codec: Codec, plain: Vec<u8>, level: Option<i32>) -> Vec<u8> {
    if codec == Codec::None {
        return plain;
    }
    let mut out = Vec::new();
    compress_to(&mut out, codec, level, |encoder| encoder.write_all(&plain)).expect("writing to memory does not fail");
    out
}

/// Compresses what `write` writes, as a stream.
pub(super) fn compress_to(
    out: &mut dyn Write,
    codec: Codec,
    level: Option<i32>,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    match codec {
        Codec::None => write(out),
        Codec::Gzip => {
            let mut encoder = flate2::write::GzEncoder::new(out, gzip_level(level));
            write(&mut encoder)?;
            encoder.finish().map(drop)
        }
        Codec::Snappy => {
            out.write_all(b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01")?;
            let mut encoder = BufWriter::with_capacity(SNAPPY_BLOCK_BYTES, SnappyBlocks(out));
            write(&mut encoder)?;
            encoder.flush()
        }
        Codec::Lz4 => {
            // Kafka's clients expect independent blocks of 64 KiB.
            let frame = lz4_flex::frame::FrameInfo::new()
                .block_size(lz4_flex::frame::BlockSize::Max64KB)
                .block_mode(lz4_flex::frame::BlockMode::Independent);
            let mut encoder = lz4_flex::frame::FrameEncoder::with_frame_info(frame, out);
            write(&mut encoder)?;
            encoder.finish().map(drop).map_err(io::Error::from)
        }
        Codec::Zstd => {
            let mut encoder = zstd::Encoder::new(out, level.unwrap_or(3))?;
            write(&mut encoder)?;
            encoder.finish().map(drop)
        }
    }
}

/// Each write becomes one block of the Java snappy stream format.
struct SnappyBlocks<'a>(&'a mut dyn Write);

impl Write for SnappyBlocks<'_> {
    fn write(&mut self, plain: &[u8]) -> io::Result<usize> {
        let block = &plain[..plain.len().min(SNAPPY_BLOCK_BYTES)];
        let packed = snap::raw::Encoder::new().compress_vec(block)?;
        self.0.write_all(&(packed.len() as u32).to_be_bytes())?;
        self.0.write_all(&packed)?;
        Ok(block.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

fn gzip_level(level: Option<i32>) -> flate2::Compression {
    match level.and_then(|level| u32::try_from(level).ok()) {
        Some(level) => flate2::Compression::new(level.min(9)),
        None => flate2::Compression::default(),
    }
}
