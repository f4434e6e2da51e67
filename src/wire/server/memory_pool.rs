use std::collections::BTreeMap;
use std::net::IpAddr;
use std::task::Waker;

/// An incomplete frame is charged in steps of at least this size, so up to two steps are read before they are charged.
pub(super) const STEP_BYTES_MIN: usize = 4 * 1024;
/// Largest size of one read.
const STEP_BYTES_MAX: usize = 1024 * 1024;

/// Decides which request gets memory next. This type is synchronous:
/// [`RequestMemory`](crate::server::memory::RequestMemory) waits.
///
/// 1. `used` never exceeds `capacity`.
/// 2. While at most a quarter of the pool is used, all incomplete frames may grow. Above that, only favoured frames
///    may: the oldest waiting ones. Their final sizes together fit into half of the pool, so a favoured frame only
///    waits for requests that are being processed. This prevents deadlock, and prevents the memory from being spread
///    over frames of which none can be completed.
/// 3. Complete requests may use the whole pool. Stalled frames leave at least a quarter of it to them.
/// 4. One client leaves at least a quarter to the others. While others wait, it gets at most a quarter or a single
///    request, except to complete a frame that has already started. Above a quarter, its frames are favoured only up to
///    a sixteenth of the pool, so that they delay no others if they stall.
pub(super) struct MemoryPool {
    capacity: usize,
    /// Incomplete frames that are not favoured may grow while at most this much is used.
    unfinished_bytes_max: usize,
    favoured_bytes_max: usize,
    /// Limit for one client while no other client waits.
    client_bytes_max: usize,
    greedy_bytes: usize,
    used: usize,
    /// Clients that hold memory. An entry is removed with the last request of the client.
    clients: BTreeMap<IpAddr, ClientUsage>,
    /// Waiting requests in the order in which they get memory.
    waiting: BTreeMap<(WaitingRank, u64), WaitingClaim>,
    /// Final sizes of the favoured frames by request id. The client is charged the final size as soon as the frame is
    /// favoured.
    favoured: BTreeMap<u64, usize>,
    favoured_bytes: usize,
}

#[derive(Default)]
struct ClientUsage {
    bytes: usize,
    /// The client has requests that wait with a greedy rank.
    is_greedy: bool,
}

/// The priority of a waiting request. Within a rank, the oldest request comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum WaitingRank {
    Favoured,
    Complete,
    Unfinished,
    /// The client would exceed `greedy_bytes`, but its frame already holds memory that is only released when the frame
    /// is complete and processed.
    GreedyStarted,
    Greedy,
}

struct WaitingClaim {
    claim: MemoryClaim,
    target: ChargeTarget,
    waker: Waker,
}

/// The memory that one request holds.
#[derive(Debug, Clone, Copy)]
pub(super) struct MemoryClaim {
    /// Older frames have lower ids.
    pub(super) id: u64,
    pub(super) client: IpAddr,
    pub(super) bytes: usize,
    /// The size held once the frame is complete.
    pub(super) bytes_max: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ChargeTarget {
    /// This many bytes of the frame have arrived.
    Arrived(usize),
    /// The frame is complete.
    Complete,
}

impl MemoryClaim {
    fn missing_bytes(&self, target: ChargeTarget) -> usize {
        let bytes = match target {
            ChargeTarget::Arrived(bytes) => bytes.min(self.bytes_max),
            ChargeTarget::Complete => self.bytes_max,
        };
        bytes.saturating_sub(self.bytes)
    }
}

impl MemoryPool {
    /// `request_bytes_max` is the largest amount that one request can hold.
    pub(super) fn new(capacity: usize, request_bytes_max: usize) -> MemoryPool {
        let quarter = capacity / 4;
        let favoured_bytes_max = (capacity / 2).max(request_bytes_max).min(capacity);
        let unfinished_bytes_max = quarter.min(capacity - favoured_bytes_max);
        MemoryPool {
            capacity,
            unfinished_bytes_max,
            favoured_bytes_max,
            client_bytes_max: (capacity - quarter).max(unfinished_bytes_max + favoured_bytes_max),
            greedy_bytes: quarter.max(request_bytes_max).min(capacity),
            used: 0,
            clients: BTreeMap::new(),
            waiting: BTreeMap::new(),
            favoured: BTreeMap::new(),
            favoured_bytes: 0,
        }
    }

    /// Creates the claim of a new request, which holds nothing yet. Limited to the amount that one client gets while
    /// others wait.
    pub(super) fn claim(&self, id: u64, client: IpAddr, bytes_max: usize) -> MemoryClaim {
        MemoryClaim { id, client, bytes: 0, bytes_max: bytes_max.min(self.greedy_bytes) }
    }

    /// Tries to increase the memory that a request holds. If this returns false, the request has to wait and try again
    /// when `waker` is called.
    pub(super) fn charge(&mut self, claim: &mut MemoryClaim, target: ChargeTarget, waker: &Waker) -> bool {
        if !self.waiting.is_empty() || !self.fits(claim, target) {
            self.stop_waiting(claim.id);
            let rank = self.rank(claim, target);
            if let Some(client) = self.clients.get_mut(&claim.client) {
                client.is_greedy |= rank >= WaitingRank::GreedyStarted;
            }
            self.waiting.insert((rank, claim.id), WaitingClaim { claim: *claim, target, waker: waker.clone() });
            self.favour_oldest();
            let is_next = self.waiting.first_key_value().is_some_and(|((_, id), _)| *id == claim.id);
            if !is_next || !self.fits(claim, target) {
                self.wake_next();
                return false;
            }
            self.waiting.pop_first();
        }
        let additional = claim.missing_bytes(target);
        self.used += additional;
        claim.bytes += additional;
        if !self.favoured.contains_key(&claim.id) {
            self.clients.entry(claim.client).or_default().bytes += additional;
        } else if target == ChargeTarget::Complete {
            self.stop_favouring(claim.id);
        }
        self.favour_oldest();
        self.wake_next();
        true
    }

    /// Removes a request: releases its memory and its position in the queue.
    pub(super) fn release(&mut self, claim: &MemoryClaim) {
        self.stop_waiting(claim.id);
        self.used -= claim.bytes;
        let charged_to_client = self.stop_favouring(claim.id).unwrap_or(claim.bytes);
        if let Some(client) = self.clients.get_mut(&claim.client) {
            let before = client.bytes;
            client.bytes -= charged_to_client;
            let bytes = client.bytes;
            // Searches only when the client drops below half of the limit, so that a client that alternates around the
            // limit does not cause a search each time.
            let half = self.greedy_bytes / 2;
            if client.is_greedy && (bytes == 0 || (bytes <= half && before > half)) {
                client.is_greedy = false;
                let greedy = self.waiting.range((WaitingRank::GreedyStarted, 0)..).map(|(_, waiting)| waiting);
                greedy.filter(|waiting| waiting.claim.client == claim.client).for_each(|it| it.waker.wake_by_ref());
            }
            if bytes == 0 {
                self.clients.remove(&claim.client);
            }
        }
        self.favour_oldest();
        self.wake_next();
    }

    /// Largest size of the next read, of `missing` bytes of the frame. These bytes are charged after the read.
    pub(super) fn read_size_max(&self, claim: &MemoryClaim, missing: usize) -> usize {
        let step = missing.min(STEP_BYTES_MAX);
        let can_be_favoured = self.waiting.is_empty()
            && self.used + step <= self.capacity
            && self.favoured_bytes + claim.bytes_max <= self.favoured_bytes_max;
        let fits = can_be_favoured || self.fits(claim, ChargeTarget::Arrived(claim.bytes + step));
        if fits { step } else { missing.min(STEP_BYTES_MIN) }
    }

    /// Whether more than a quarter is used.
    pub(super) fn is_under_pressure(&self) -> bool {
        self.used > self.capacity / 4
    }

    fn fits(&self, claim: &MemoryClaim, target: ChargeTarget) -> bool {
        let additional = claim.missing_bytes(target);
        if self.favoured.contains_key(&claim.id) {
            return self.used + additional <= self.capacity;
        }
        let used_max = if target == ChargeTarget::Complete { self.capacity } else { self.unfinished_bytes_max };
        self.used + additional <= used_max && self.client_bytes(claim) + additional <= self.client_bytes_max
    }

    fn rank(&self, claim: &MemoryClaim, target: ChargeTarget) -> WaitingRank {
        let is_greedy = self.client_bytes(claim) + claim.missing_bytes(ChargeTarget::Complete) > self.greedy_bytes;
        match target {
            _ if self.favoured.contains_key(&claim.id) => WaitingRank::Favoured,
            _ if is_greedy && claim.bytes > 0 => WaitingRank::GreedyStarted,
            _ if is_greedy => WaitingRank::Greedy,
            ChargeTarget::Complete => WaitingRank::Complete,
            ChargeTarget::Arrived(_) => WaitingRank::Unfinished,
        }
    }

    fn favour_oldest(&mut self) {
        let candidates = (WaitingRank::Unfinished, 0)..;
        while let Some((&(rank, id), waiting)) = self.waiting.range(candidates.clone()).next() {
            let WaitingClaim { claim, target, .. } = waiting;
            let client = claim.client;
            let bytes_max = claim.bytes_max;
            let additional = claim.missing_bytes(ChargeTarget::Complete);
            let is_within_greedy_share = self.favoured_bytes + bytes_max <= self.capacity / 16;
            let is_allowed = match rank {
                WaitingRank::GreedyStarted => is_within_greedy_share || self.favoured_bytes == 0,
                // Favoured frames go first, so no request of another client may be waiting.
                WaitingRank::Greedy => {
                    let others = (WaitingRank::Complete, 0)..(WaitingRank::Unfinished, 0);
                    is_within_greedy_share
                        && *target != ChargeTarget::Complete
                        && self.used + self.favoured_bytes + bytes_max <= self.capacity
                        && self.waiting.range(others).next().is_none()
                }
                _ => true,
            };
            if !is_allowed
                || self.favoured_bytes + bytes_max > self.favoured_bytes_max
                || self.client_bytes(claim) + additional > self.client_bytes_max
            {
                return;
            }
            self.favoured.insert(id, bytes_max);
            self.favoured_bytes += bytes_max;
            self.clients.entry(client).or_default().bytes += additional;
            let waiting = self.waiting.remove(&(rank, id)).expect("it was found above");
            self.waiting.insert((WaitingRank::Favoured, id), waiting);
        }
    }

    /// Wakes the next request if it can continue, or if its rank has changed and another one may be next.
    fn wake_next(&self) {
        if let Some(((rank, _), WaitingClaim { claim, target, waker })) = self.waiting.first_key_value()
            && (self.fits(claim, *target) || *rank != self.rank(claim, *target))
        {
            waker.wake_by_ref();
        }
    }

    /// Returns the final size of the frame if it was favoured.
    fn stop_favouring(&mut self, id: u64) -> Option<usize> {
        let bytes = self.favoured.remove(&id)?;
        self.favoured_bytes -= bytes;
        Some(bytes)
    }

    fn stop_waiting(&mut self, id: u64) {
        if !self.waiting.is_empty() {
            for rank in [
                WaitingRank::Favoured,
                WaitingRank::Complete,
                WaitingRank::Unfinished,
                WaitingRank::GreedyStarted,
                WaitingRank::Greedy,
            ] {
                self.waiting.remove(&(rank, id));
            }
        }
    }

    fn client_bytes(&self, claim: &MemoryClaim) -> usize {
        self.clients.get(&claim.client).map_or(0, |client| client.bytes)
    }

    pub(super) fn capacity(&self) -> usize {
        self.capacity
    }

    pub(super) fn used(&self) -> usize {
        self.used
    }

    #[cfg(test)]
    pub(super) fn is_unused(&self) -> bool {
        let bytes = self.used + self.favoured_bytes;
        bytes == 0 && self.clients.is_empty() && self.waiting.is_empty() && self.favoured.is_empty()
    }
}
