use bytes::Bytes;
use milepost_base::rpc::RpcResponse;
use milepost_raft::NodeId;

use crate::cache::fetcher::FetchPurpose;
use crate::cache::part_key::PartKey;
use crate::cache::{Cache, PartReadRequest};

impl Cache {
    /// Handles a read request from another broker of the zone: returns bytes of one part from the cache or the store.
    /// The response to a request for a whole part is empty if this is longer than a block. The other broker then
    /// requests the blocks that it needs. Any failure is returned as a rejection; the other broker then reads from the
    /// store and gets the error itself. The result is an encoded [`RpcResponse`], so that the bytes are copied only once.
    pub async fn handle_read(&self, from: NodeId, request: Bytes) -> Bytes {
        let rejected = |reason: &str| RpcResponse::Rejected(reason.to_owned()).encode();
        if !self.fetcher.source.zone_peers.is_in_same_zone(from) {
            return match self.read_for_other_zone(&request) {
                Some(slices) => RpcResponse::encode_done(&slices),
                None => rejected("record bytes are only sent within a zone"),
            };
        }
        let Ok(PartReadRequest { name, range, catch_up }) = PartReadRequest::decode(&request) else {
            return rejected("malformed");
        };
        let Some(part) = self.layout.part_containing(range) else {
            return rejected("not a range within one part");
        };
        let key = PartKey { name, part };
        let part_range = self.layout.range(part);
        // If another broker owned the object before, this one may only have blocks.
        self.forget_owner(&key);
        let is_in_memory = self.parts.cache.memory().contains(&key);
        let _permit = if is_in_memory { None } else { Some(self.serve_permits.acquire().await.expect("never closed")) };
        let bytes = match self.for_purpose(FetchPurpose::ZonePeer { catch_up }).load(key, part_range).await {
            Ok(cached) if cached.bytes.is_empty() => return rejected("another broker owns the object"),
            Ok(cached) => cached.bytes,
            Err(e) => return rejected(&e.to_string()),
        };
        self.metrics().zone_reads_served.inc();
        if range == part_range && bytes.len() as u64 > self.blocks.part_bytes_max() {
            return RpcResponse::encode_done(&[]);
        }
        let index = |byte: u64| (byte - part_range.start).min(bytes.len() as u64) as usize;
        RpcResponse::encode_done(&bytes.slices(index(range.start)..index(range.end())).collect::<Vec<_>>())
    }
}
