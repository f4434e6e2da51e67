//! Fuzz tests of all decoders of untrusted bytes: none panics, and none allocates more than a multiple of its input.
//! For a longer run: `DECODER_ROUNDS=100000 cargo test --lib decoders_test -- --nocapture`.

mod archive;
mod client_bytes;
mod commands;
mod console;
mod extents;
mod internal_bytes;
mod journal;
mod keystores;
mod mirror;
mod nested_arrays;
mod reader;

use milepost_test_support::fuzz::CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// For formats without a checksum, see [`Fuzzer::run`](milepost_test_support::fuzz::Fuzzer::run).
fn unchanged(_: &mut Vec<u8>) {}
