//! Runs decoders on malformed input and measures how much memory they allocate.
//!
//! A test binary that uses [`Fuzzer`] declares [`CountingAllocator`] as its global allocator. It counts per thread: the
//! largest single allocation and the peak of allocated bytes. `unsafe` is needed only here: implementing an allocator
//! requires it.

#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::hint::black_box;
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};

/// Forwards to the system allocator and counts.
pub struct CountingAllocator;

thread_local! {
    static LARGEST: Cell<usize> = const { Cell::new(0) };
    static ALLOCATED: Cell<isize> = const { Cell::new(0) };
    static PEAK: Cell<isize> = const { Cell::new(0) };
}

fn count_allocation(new: usize, old: usize) {
    // Thread-local counters are not available while a thread exits; its allocations are not counted.
    let _ = LARGEST.try_with(|largest| largest.set(largest.get().max(new)));
    let _ = ALLOCATED.try_with(|allocated| {
        allocated.set(allocated.get() + new as isize - old as isize);
        let _ = PEAK.try_with(|peak| peak.set(peak.get().max(allocated.get())));
    });
}

// SAFETY: every call is forwarded unchanged to the system allocator.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count_allocation(layout.size(), 0);
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count_allocation(layout.size(), 0);
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, start: *mut u8, layout: Layout, new: usize) -> *mut u8 {
        count_allocation(new, layout.size());
        unsafe { System.realloc(start, layout, new) }
    }

    unsafe fn dealloc(&self, start: *mut u8, layout: Layout) {
        let _ = ALLOCATED.try_with(|allocated| allocated.set(allocated.get() - layout.size() as isize));
        unsafe { System.dealloc(start, layout) }
    }
}

/// Runs `f`; returns its largest single allocation and its peak of allocated bytes.
pub fn measure_allocations(f: impl FnOnce()) -> (usize, usize) {
    LARGEST.set(0);
    ALLOCATED.set(0);
    PEAK.set(0);
    f();
    (LARGEST.get(), PEAK.get().max(0) as usize)
}

/// Allocation limit of a decoder: `base` bytes plus `factor` times the input length.
#[derive(Clone, Copy)]
pub struct AllocationLimit {
    pub base: usize,
    pub factor: usize,
}

/// Totals over all decoders and inputs so far.
pub struct Fuzzer {
    random: StdRng,
    pub inputs: u64,
    pub panics: u64,
}

impl Fuzzer {
    /// # Panics
    /// If [`CountingAllocator`] is not the global allocator: no limit would be checked.
    pub fn new(seed: u64) -> Fuzzer {
        let (largest, _) = measure_allocations(|| drop(black_box(vec![0u8; 100])));
        assert!(largest >= 100, "CountingAllocator is not the global allocator of this test binary");
        Fuzzer { random: StdRng::seed_from_u64(seed), inputs: 0, panics: 0 }
    }

    /// Rounds per decoder. The environment variable DECODER_ROUNDS overrides the default.
    fn rounds() -> usize {
        std::env::var("DECODER_ROUNDS").ok().and_then(|rounds| rounds.parse().ok()).unwrap_or(1_000)
    }

    /// Decodes mutated `seeds`, every truncation of them, random bytes, and counts that exceed the bytes after them.
    /// `fix_checksum` repairs the checksum of a mutated input, so that the code behind the checksum runs too.
    ///
    /// # Panics
    /// When a decoder allocates more than its limit.
    pub fn run(
        &mut self,
        name: &str,
        seeds: &[Vec<u8>],
        limit: AllocationLimit,
        fix_checksum: impl Fn(&mut Vec<u8>),
        decode: impl Fn(Bytes),
    ) {
        let mut worst = WorstAllocations::default();
        for seed in seeds {
            for cut in 0..=seed.len().min(2_000) {
                self.try_input(name, seed[..cut].to_vec(), limit, &decode, &mut worst);
            }
        }
        for round in 0..Self::rounds() {
            let mut bytes = seeds[round % seeds.len()].clone();
            match self.random.random_range(0..5) {
                0 => bytes = self.random_bytes(),
                1 => self.corrupt_length(&mut bytes),
                2 => self.insert_elements(&mut bytes),
                _ => self.mutate(&mut bytes),
            }
            if self.random.random_bool(0.8) {
                fix_checksum(&mut bytes);
            }
            self.try_input(name, bytes, limit, &decode, &mut worst);
        }
        println!(
            "{name}: largest allocation {} ({:.1} x its input), peak {} ({:.1} x)",
            worst.largest, worst.largest_times, worst.peak, worst.peak_times
        );
    }

    fn try_input(
        &mut self,
        name: &str,
        bytes: Vec<u8>,
        limit: AllocationLimit,
        decode: &impl Fn(Bytes),
        worst: &mut WorstAllocations,
    ) {
        self.inputs += 1;
        let input = Bytes::from(bytes);
        let copy = input.clone();
        let mut panicked = false;
        let (largest, peak) =
            measure_allocations(|| panicked = catch_unwind(AssertUnwindSafe(|| decode(input))).is_err());
        if panicked {
            self.panics += 1;
            println!("{name} panics at {copy:?}");
            return;
        }
        worst.add(copy.len(), largest, peak, limit);
        let limit_bytes = limit.base + limit.factor * copy.len();
        assert!(
            peak <= limit_bytes,
            "{name}: {peak} bytes allocated for {} bytes of input, limit {limit_bytes}: {copy:?}",
            copy.len()
        );
    }

    fn random_bytes(&mut self) -> Vec<u8> {
        let mut bytes = vec![0; self.random.random_range(0..600)];
        self.random.fill_bytes(&mut bytes);
        bytes
    }

    /// Overwrites a possible count or length with -1, the maximum, the minimum, or one more than it was.
    fn corrupt_length(&mut self, bytes: &mut Vec<u8>) {
        let lengths: [&[u8]; 8] = [
            &[0x7f, 0xff, 0xff, 0xff],
            &[0xff, 0xff, 0xff, 0xff],
            &[0x80, 0, 0, 0],
            &[0xff, 0xff, 0xff, 0xff, 0x07],
            &[0xff, 0xff, 0xff, 0xff, 0x0f],
            &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01],
            &[0xdd, 0xff, 0xff, 0xff, 0xff],
            &[0xc6, 0xff, 0xff, 0xff, 0xff],
        ];
        let length = lengths[self.random.random_range(0..lengths.len())];
        let start = self.random.random_range(0..=bytes.len());
        let until = (start + length.len() * usize::from(self.random.random_bool(0.5))).min(bytes.len());
        bytes.splice(start..until, length.iter().copied());
    }

    /// Writes a correct count for many elements of the smallest size.
    fn insert_elements(&mut self, bytes: &mut Vec<u8>) {
        let count = self.random.random_range(1..3_000usize);
        let start = self.random.random_range(0..=bytes.len());
        bytes.truncate(start);
        match self.random.random_range(0..3) {
            0 => bytes.extend_from_slice(&(count as u32).to_be_bytes()),
            1 => bytes.extend_from_slice(&[(count & 0x7f) as u8 | 0x80, (count >> 7) as u8]),
            _ => bytes.extend_from_slice(&[0xdc, (count >> 8) as u8, count as u8]),
        }
        let element: &[u8] =
            [&[0u8][..], &[1], &[1, 0], &[0, 0, 1], &[0xc0], &[0x90], &[2, b'a', 0]][self.random.random_range(0..7)];
        let elements = count * self.random.random_range(1..6);
        bytes.extend(element.iter().copied().cycle().take(elements.max(element.len())));
    }

    fn mutate(&mut self, bytes: &mut Vec<u8>) {
        for _ in 0..self.random.random_range(1..6) {
            let len = bytes.len();
            if len == 0 {
                return;
            }
            let position = self.random.random_range(0..len);
            match self.random.random_range(0..6) {
                0 => bytes[position] = 0xff,
                1 => bytes[position] = 0x7f,
                2 => bytes[position] ^= 1 << self.random.random_range(0..8),
                3 => bytes[position] = self.random.random(),
                4 => drop(bytes.drain(position..(position + self.random.random_range(1..9)).min(len))),
                _ => {
                    let piece = bytes[position..(position + self.random.random_range(1..40)).min(len)].to_vec();
                    let to = self.random.random_range(0..=len);
                    bytes.splice(to..to, piece);
                }
            }
        }
    }

    /// # Panics
    /// When a decoder panicked.
    pub fn finish(self, suite: &str) {
        println!("{suite}: {} inputs tried, {} panics", self.inputs, self.panics);
        assert_eq!(self.panics, 0);
    }
}

#[derive(Default)]
struct WorstAllocations {
    largest: usize,
    largest_times: f64,
    peak: usize,
    peak_times: f64,
}

impl WorstAllocations {
    /// The ratio excludes allocations within the base: for small inputs it would be meaningless.
    fn add(&mut self, len: usize, largest: usize, peak: usize, limit: AllocationLimit) {
        let times = |bytes: usize| bytes.saturating_sub(limit.base) as f64 / len.max(1) as f64;
        self.largest = self.largest.max(largest);
        self.peak = self.peak.max(peak);
        self.largest_times = self.largest_times.max(times(largest));
        self.peak_times = self.peak_times.max(times(peak));
    }
}
