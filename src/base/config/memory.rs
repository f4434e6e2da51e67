//! Divides the memory of a broker among its caches and buffers.

const MIB: usize = 1 << 20;
const GIB: f64 = (1u64 << 30) as f64;

/// For the replicated state.
const STATE_MIN: usize = 128 * MIB;

/// Smaller brokers could not handle requests.
const REQUESTS_MIN: usize = 16 * MIB;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct MemoryShares {
    pub memory_bytes_max: usize,
    pub cache_bytes: usize,
    pub state_bytes: usize,
}

/// If there is no limit for the process.
const DEFAULT_SHARES: MemoryShares =
    MemoryShares { memory_bytes_max: 1024 * MIB, cache_bytes: 256 * MIB, state_bytes: 1024 * MIB };

/// The sizes of buffers for a process with this memory, if there is a limit, and with these sizes of the read cache
/// and the replicated state, if they are set.
pub(super) fn divide(memory: Option<usize>, cache_bytes: Option<usize>, state_bytes: Option<usize>) -> MemoryShares {
    let Some(memory) = memory else {
        return MemoryShares {
            cache_bytes: cache_bytes.unwrap_or(DEFAULT_SHARES.cache_bytes),
            state_bytes: state_bytes.unwrap_or(DEFAULT_SHARES.state_bytes),
            ..DEFAULT_SHARES
        };
    };
    // From 10 % of 2 GiB up to 50 % of 16 GiB and more: a larger machine has a faster network, and its cache has to hold the
    // same time.
    let cache_share = 0.1 + 0.4 * ((memory as f64 / GIB - 2.0) / 14.0).clamp(0.0, 1.0);
    let cache_bytes = cache_bytes.unwrap_or((memory as f64 * cache_share) as usize);
    let state_bytes = state_bytes.unwrap_or(STATE_MIN.max(memory / 8));
    let rest = memory.saturating_sub(cache_bytes).saturating_sub(state_bytes);
    // For each byte of requests there are up to 3/8 for responses, 1 for decoding, 1/4 for rebalances and 1/2 for recompression.
    MemoryShares { memory_bytes_max: (rest / 25 * 8).max(REQUESTS_MIN), cache_bytes, state_bytes }
}

/// The size of each buffer of a client's socket; 0 if the kernel can choose it. It lets them grow to several MB, so that a
/// few hundred stalled clients would fill a small control group. Linux doubles the size: 1,000 full buffers then take a
/// quarter of the memory.
pub(super) fn socket_buffer_bytes(memory: Option<usize>) -> usize {
    memory.filter(|memory| *memory < 8192 * MIB).map_or(0, |memory| (memory / 8192).max(64 << 10))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_shares_fit_into_the_memory_and_the_cache_grows_faster() {
        let shares = [512, 1024, 2048, 8192, 16_384, 65_536].map(|mib| {
            let memory = mib * MIB;
            let MemoryShares { memory_bytes_max, cache_bytes, state_bytes } = divide(Some(memory), None, None);
            assert!(memory_bytes_max / 8 * 25 + cache_bytes + state_bytes <= memory);
            assert_eq!(state_bytes / MIB, (mib / 8).max(128));
            (memory_bytes_max / MIB, cache_bytes / MIB)
        });
        assert_eq!(shares, [(106, 51), (253, 102), (507, 204), (1582, 2223), (1966, 8192), (7864, 32768)]);
        assert_eq!(
            divide(Some(0), None, None),
            MemoryShares { memory_bytes_max: REQUESTS_MIN, cache_bytes: 0, state_bytes: STATE_MIN }
        );
    }

    #[test]
    fn socket_buffers_are_limited_only_with_little_memory() {
        let sizes = [None, Some(256), Some(1024), Some(8192)].map(|mib| socket_buffer_bytes(mib.map(|mib| mib * MIB)));
        assert_eq!(sizes, [0, 64 << 10, 128 << 10, 0]);
    }

    #[test]
    fn a_larger_cache_or_state_leaves_less_for_requests() {
        let requests = |cache, state| divide(Some(16 << 30), cache, state).memory_bytes_max;
        assert!(requests(Some(12 << 30), None) < requests(None, None));
        assert!(requests(None, Some(4 << 30)) < requests(None, None));
        assert_eq!(divide(None, Some(7), Some(8)), MemoryShares { cache_bytes: 7, state_bytes: 8, ..DEFAULT_SHARES });
    }
}
