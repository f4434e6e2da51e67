//! Recompresses batches with the codec of their topic (`compression.type`).

use bytes::Bytes;

use super::header::{ATTRIBUTES, BATCH_LENGTH, LENGTH_OVERHEAD_BYTES, MAX_TIMESTAMP};
use super::validate::{ValidBatch, check_lengths};
use super::{BatchError, BatchHeader, Codec, HEADER_BYTES, build, inflate};

/// The compression of a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Compression {
    pub codec: Codec,
    /// Used for gzip and zstd only.
    pub level: i32,
}

impl ValidBatch {
    /// Whether the batch has another codec. The compression level does not matter.
    pub fn needs_recompression(&self, compression: Compression) -> bool {
        self.header().attributes.codec() != Ok(compression.codec)
    }

    /// Recompresses the records, if the batch has another codec.
    ///
    /// # Errors
    /// The records cannot be decompressed, exceed `inflated_bytes_max`, or do not match the record count of the header.
    pub fn recompress(self, compression: Compression, inflated_bytes_max: usize) -> Result<ValidBatch, BatchError> {
        if !self.needs_recompression(compression) {
            return Ok(self);
        }
        let header = self.header();
        let payload = self.bytes().slice(HEADER_BYTES..);
        let decompressed = inflate::all(header.attributes.codec()?, &payload, inflated_bytes_max)?;
        check_lengths(&decompressed, header.count)?;
        let payload = build::compress(compression.codec, decompressed.into(), Some(compression.level));
        let mut batch = Vec::with_capacity(HEADER_BYTES + payload.len());
        batch.extend_from_slice(&self.bytes()[..HEADER_BYTES]);
        batch.extend_from_slice(&payload);
        let length = i32::try_from(batch.len() - LENGTH_OVERHEAD_BYTES)
            .map_err(|_| BatchError::InflatesTooLarge { max: i32::MAX as usize })?;
        batch[BATCH_LENGTH].copy_from_slice(&length.to_be_bytes());
        batch[ATTRIBUTES].copy_from_slice(&header.attributes.with_codec(compression.codec).0.to_be_bytes());
        // Some producers do not set the maximum timestamp.
        batch[MAX_TIMESTAMP].copy_from_slice(&self.max_timestamp().to_be_bytes());
        build::write_crc(&mut batch);
        let batch = Bytes::from(batch);
        let header = BatchHeader::peek(&batch)?;
        Ok(ValidBatch { header, bytes: batch, max_timestamp: self.max_timestamp() })
    }
}

#[cfg(test)]
mod tests {
    use milepost_types::Producer;

    use super::*;
    use crate::batch::build::{BatchOptions, NewRecord};
    use crate::batch::{BatchRules, records, validate};

    const CODECS: [Codec; 5] = [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd];

    fn batch(codec: Codec) -> ValidBatch {
        let value = "the same again and again ".repeat(40);
        let records = [NewRecord::new(b"k", value.as_bytes(), 5), NewRecord::value(b"v", 9)];
        let producer = Producer { id: 7, epoch: 1 };
        let batch =
            build::batch(&records, &BatchOptions { codec, producer, base_sequence: 3, ..BatchOptions::default() });
        validate(batch, &BatchRules::default()).unwrap().remove(0)
    }

    #[test]
    fn recompression_changes_only_the_codec() {
        for (from, to) in CODECS.into_iter().flat_map(|from| CODECS.map(|to| (from, to))) {
            for level in [1, 9] {
                let before = batch(from);
                let after = before.clone().recompress(Compression { codec: to, level }, 1 << 20).unwrap();
                let all = |batch: &ValidBatch| {
                    records::iter(batch.bytes(), 1 << 20).unwrap().collect::<Result<Vec<_>, _>>().unwrap()
                };
                assert_eq!(all(&after), all(&before), "{from:?} to {to:?}");
                let old = before.header();
                let new = after.header();
                assert_eq!(new.attributes.codec(), Ok(to));
                assert_eq!((new.producer, new.base_sequence, new.count), (old.producer, old.base_sequence, old.count));
                // Checks the CRC, among others.
                validate(after.bytes().clone(), &BatchRules::default()).unwrap();
            }
        }
    }

    #[test]
    fn a_batch_that_has_the_codec_is_not_copied() {
        let before = batch(Codec::Zstd);
        let after = before.clone().recompress(Compression { codec: Codec::Zstd, level: 19 }, 0).unwrap();
        assert_eq!(after.bytes().as_ptr(), before.bytes().as_ptr());
    }

    #[test]
    fn a_batch_that_cannot_be_decompressed_is_rejected() {
        let mut bytes = batch(Codec::Gzip).bytes().to_vec();
        let end = bytes.len();
        bytes[end - 20..].fill(0);
        build::write_crc(&mut bytes);
        let broken = validate(bytes.into(), &BatchRules::default()).unwrap().remove(0);
        let compression = Compression { codec: Codec::Zstd, level: 3 };
        assert!(broken.recompress(compression, 1 << 20).is_err());
        let large = batch(Codec::Gzip).recompress(compression, 10);
        assert_eq!(large.unwrap_err(), BatchError::InflatesTooLarge { max: 10 });
    }
}
