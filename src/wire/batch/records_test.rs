use bytes::Bytes;
use milepost_types::Offset;

use super::build::{self, BatchOptions, NewRecord};
use super::*;

const CODECS: [Codec; 5] = [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd];

fn options(codec: Codec) -> BatchOptions {
    BatchOptions { codec, ..BatchOptions::default() }
}

#[test]
fn decodes_batches_of_each_codec() {
    let long = vec![b'x'; 100_000];
    let headers: [(&[u8], Option<&[u8]>); 3] = [(b"h", Some(b"1")), (b"h", None), (b"", Some(b""))];
    let records = [
        NewRecord { headers: &headers, ..NewRecord::new(b"key", b"value", 1_000) },
        NewRecord { key: None, value: None, timestamp: 500, headers: &[] },
        NewRecord::new(b"", &long, 5_000_000_000_000),
    ];
    for codec in CODECS {
        let batch = build::batch(&records, &options(codec));
        let decoded: Vec<_> = records::iter(&batch, 1 << 20).unwrap().map(Result::unwrap).collect();
        assert_eq!(decoded.len(), 3);
        for ((delta, record), built) in (0..).zip(&decoded).zip(&records) {
            assert_eq!(record.offset_delta, delta);
            assert_eq!(record.timestamp, built.timestamp);
            assert_eq!(record.key.as_deref(), built.key);
            assert_eq!(record.value.as_deref(), built.value);
            let names = record.headers.iter().map(|(name, value)| (&name[..], value.as_deref()));
            assert_eq!(names.collect::<Vec<_>>(), built.headers);
        }
    }
}

#[test]
fn reads_snappy_without_xerial_framing() {
    let xerial = build::batch(&[NewRecord::new(b"key", b"value", 7)], &options(Codec::Snappy));
    let plain = build::batch(&[NewRecord::new(b"key", b"value", 7)], &BatchOptions::default());
    let raw = snap::raw::Encoder::new().compress_vec(&plain[HEADER_BYTES..]).unwrap();
    let mut batch = [&xerial[..HEADER_BYTES], &raw].concat();
    let length = (batch.len() - 12) as i32;
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    let decoded: Vec<_> = records::iter(&Bytes::from(batch), 1 << 20).unwrap().collect();
    assert_eq!(decoded[0].as_ref().unwrap().value.as_deref(), Some(b"value".as_slice()));
}

#[test]
fn shares_uncompressed_values_with_the_batch() {
    let batch = build::batch(&[NewRecord::value(b"value", 7)], &BatchOptions::default());
    let record = records::iter(&batch, 0).unwrap().next().unwrap().unwrap();
    assert!(batch.as_ptr_range().contains(&record.value.unwrap().as_ptr()));
}

#[test]
fn finds_the_first_record_at_or_after_a_timestamp() {
    let records: Vec<_> = [100, 300, 200, 300, 250].map(|timestamp| NewRecord::value(b"some value", timestamp)).into();
    for codec in CODECS {
        let batch = build::batch(&records, &options(codec));
        let find = |target| records::find_timestamp(&batch, Offset(1_000), Offset(0), target, 1 << 20).unwrap();
        assert_eq!(find(0), Some((Offset(1_000), 100)));
        assert_eq!(find(100), Some((Offset(1_000), 100)));
        assert_eq!(find(101), Some((Offset(1_001), 300)));
        assert_eq!(find(300), Some((Offset(1_001), 300)));
        assert_eq!(find(301), None);
        assert_eq!(records::max_timestamp(&batch, Offset(1_000), Offset(0), 1 << 20), Ok(Some((Offset(1_001), 300))));
        // The log start offset may be inside of a batch.
        assert_eq!(
            records::find_timestamp(&batch, Offset(1_000), Offset(1_002), 0, 1 << 20).unwrap().map(|(at, _)| at),
            Some(Offset(1_002))
        );
        assert_ne!(
            records::max_timestamp(&batch, Offset(1_000), Offset(1_002), 1 << 20),
            Ok(Some((Offset(1_001), 300)))
        );
        assert_eq!(records::max_timestamp(&batch, Offset(1_000), Offset(2_000), 1 << 20), Ok(None));
    }
}

/// Lookups read stored batches. Their append time is in the pointer, never in the batch.
#[test]
fn lookups_ignore_log_append_time_set_by_a_producer() {
    let records = [NewRecord::value(b"a", 5), NewRecord::value(b"b", 6)];
    let mut batch = build::batch(&records, &BatchOptions::default()).to_vec();
    batch[22] |= 8;
    build::write_crc(&mut batch);
    assert_eq!(records::find_timestamp(&batch, Offset(40), Offset(0), 6, 1 << 20), Ok(Some((Offset(41), 6))));
    assert_eq!(records::max_timestamp(&batch, Offset(40), Offset(0), 1 << 20), Ok(Some((Offset(41), 6))));
}

#[test]
fn decompression_bombs_are_rejected_at_the_limit() {
    let zeros = vec![0; 8 << 20];
    for codec in CODECS {
        let batch = build::batch(&[NewRecord::value(&zeros, 1), NewRecord::value(b"v", 2)], &options(codec));
        if codec != Codec::None {
            assert_eq!(
                records::iter(&batch, 1 << 20).unwrap_err(),
                BatchError::InflatesTooLarge { max: 1 << 20 },
                "{codec:?}"
            );
        }
        assert_eq!(
            records::max_timestamp(&batch, Offset(0), Offset(0), 1 << 20),
            Err(BatchError::InflatesTooLarge { max: 1 << 20 }),
            "{codec:?}"
        );
        assert_eq!(
            records::max_timestamp(&batch, Offset(0), Offset(0), 9 << 20),
            Ok(Some((Offset(1), 2))),
            "{codec:?}"
        );
    }
}

#[test]
fn decompressed_records_may_have_exactly_the_limit() {
    let plain = build::batch(&[NewRecord::value(b"some value", 1)], &BatchOptions::default());
    let bytes = plain.len() - HEADER_BYTES;
    for codec in CODECS {
        let batch = build::batch(&[NewRecord::value(b"some value", 1)], &options(codec));
        assert_eq!(records::iter(&batch, bytes).unwrap().filter(Result::is_ok).count(), 1, "{codec:?}");
        assert_eq!(records::max_timestamp(&batch, Offset(0), Offset(0), bytes), Ok(Some((Offset(0), 1))), "{codec:?}");
    }
}
