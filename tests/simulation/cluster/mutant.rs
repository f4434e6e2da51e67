/// A deliberate bug, which the simulation has to detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutant {
    /// The store loses one in twenty acknowledged objects.
    Store,
    /// Producers retry without sequence numbers.
    Producer,
    /// Garbage collection ignores the references of one shard.
    Gc,
    /// Log cleaning forgets the aborted transactions after the end of a pass.
    Cleaner,
    /// Voters do not move to gain a zone.
    Zones,
    /// The last objects of an unregistered broker are never settled.
    Unregistered,
    /// PUTs ignore the fence.
    Fence,
    /// Commits do not wait for the archive.
    CommitWait,
    /// Garbage collection ignores the archive.
    Horizon,
    /// The archiver does not wait for the claim of the bucket.
    Unclaimed,
    /// The writer of a segment does not sync it.
    WriterSync,
    /// The backup of a segment does not sync it.
    BackupSync,
    /// A segment accepts chunks after its PUT has begun.
    Closing,
    /// Commits do not wait until their segments are stored.
    CommitSegments,
    /// Impaired brokers keep their clients and leaders.
    Impaired,
    /// A batch without a sequence outlasts its request.
    Attempts,
    /// Connections outlast their service epoch, and leaders accept every stamp.
    ServiceEpoch,
    /// A restore orders the tail by the times in the listing.
    ListingOrder,
    /// Nothing limits the bytes in PUTs.
    Window,
    /// A saturated broker counts as failing.
    Saturation,
    /// A drain ignores the links between the remaining voters.
    CutLinks,
}

impl Mutant {
    /// Adds the bug of this name to the process.
    pub fn enable(name: &str) -> Option<Mutant> {
        milepost_base::simulated::enable_mutant(name);
        match name {
            "cut_links" => Some(Mutant::CutLinks),
            "store" => Some(Mutant::Store),
            "producer" => Some(Mutant::Producer),
            "gc" => Some(Mutant::Gc),
            "cleaner" => Some(Mutant::Cleaner),
            "zones" => Some(Mutant::Zones),
            "unregistered" => Some(Mutant::Unregistered),
            "fence" => Some(Mutant::Fence),
            "commit_wait" => Some(Mutant::CommitWait),
            "horizon" => Some(Mutant::Horizon),
            "unclaimed" => Some(Mutant::Unclaimed),
            "writer_sync" => Some(Mutant::WriterSync),
            "backup_sync" => Some(Mutant::BackupSync),
            "closing" => Some(Mutant::Closing),
            "commit_segments" => Some(Mutant::CommitSegments),
            "impaired" => Some(Mutant::Impaired),
            "attempts" => Some(Mutant::Attempts),
            "service_epoch" => Some(Mutant::ServiceEpoch),
            "listing_order" => Some(Mutant::ListingOrder),
            "window" => Some(Mutant::Window),
            "saturation" => Some(Mutant::Saturation),
            _ => None,
        }
    }
}
