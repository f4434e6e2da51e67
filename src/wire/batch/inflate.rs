//! [`milepost_reader::inflate`] with the types of this module.

use std::io::{self, BufRead};

use bytes::Bytes;
use milepost_reader::inflate::{self, InflateError};

use super::{BatchError, Codec};

pub(super) fn reader(codec: Codec, payload: &[u8], bytes_max: usize) -> Result<Box<dyn BufRead + '_>, BatchError> {
    inflate::reader(codec.number(), payload, bytes_max).map_err(batch_error)
}

pub(super) fn all(codec: Codec, payload: &Bytes, bytes_max: usize) -> Result<Bytes, BatchError> {
    inflate::all(codec.number(), payload, bytes_max).map_err(batch_error)
}

/// Converts an error of [`reader`].
pub(super) fn convert_error(error: &io::Error, bytes_max: usize) -> BatchError {
    batch_error(inflate::convert_error(error, bytes_max))
}

fn batch_error(error: InflateError) -> BatchError {
    match error {
        InflateError::Corrupt(reason) => BatchError::Corrupt(reason),
        InflateError::TooLarge { max } => BatchError::InflatesTooLarge { max },
    }
}
