//! The replicated members of share groups (KIP-932). The delivery state of records is in the shards of their
//! partitions.

use std::collections::BTreeSet;

use bytes::BytesMut;
use serde::{Deserialize, Serialize};

use crate::group::entry::{put_optional_string, read_optional_string};
use crate::group::modern::{
    Assignment, MemberDelta, ModernGroupChange, StoredModernGroup, flag_if_some, put_assignment, read_assignment,
    read_if,
};
use milepost_types::varint::{self, MalformedBytes, VarintReader};

/// Members get their target assignment immediately, because partitions of share groups have no exclusive owner.
pub type StoredShareGroup = StoredModernGroup<StoredShareMember>;
pub type ShareGroupChange = ModernGroupChange<ShareMemberChange>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredShareMember {
    pub metadata: ShareMemberMetadata,
    pub epochs: MemberEpochs,
    pub assigned: Assignment,
}

/// The metadata and the subscription that a member has sent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareMemberMetadata {
    pub rack: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub topics: BTreeSet<String>,
}

/// The last two member epochs that the member got.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberEpochs {
    pub current: i32,
    pub previous: i32,
}

/// The parts of a member that have changed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ShareMemberChange {
    pub metadata: Option<ShareMemberMetadata>,
    pub epochs: Option<MemberEpochs>,
    pub assigned: Option<Assignment>,
}

// A flag for each changed part of a member.
const METADATA: u8 = 1;
const EPOCHS: u8 = 2;
const ASSIGNED: u8 = 4;

impl MemberDelta for ShareMemberChange {
    type Member = StoredShareMember;

    fn apply(self, member: &mut StoredShareMember) {
        if let Some(metadata) = self.metadata {
            member.metadata = metadata;
        }
        if let Some(epochs) = self.epochs {
            member.epochs = epochs;
        }
        if let Some(assigned) = self.assigned {
            member.assigned = assigned;
        }
    }

    fn flags(&self) -> u8 {
        flag_if_some(METADATA, &self.metadata)
            | flag_if_some(EPOCHS, &self.epochs)
            | flag_if_some(ASSIGNED, &self.assigned)
    }

    fn put(&self, out: &mut BytesMut) {
        if let Some(metadata) = &self.metadata {
            put_metadata(out, metadata);
        }
        if let Some(epochs) = &self.epochs {
            varint::put_signed(out, epochs.current.into());
            varint::put_signed(out, epochs.previous.into());
        }
        if let Some(assigned) = &self.assigned {
            put_assignment(out, assigned);
        }
    }

    fn read(flags: u8, r: &mut VarintReader) -> Result<ShareMemberChange, MalformedBytes> {
        if flags & !(METADATA | EPOCHS | ASSIGNED) != 0 {
            return Err(MalformedBytes);
        }
        let metadata = read_if(flags & METADATA != 0, r, read_metadata)?;
        let read_epochs =
            |r: &mut VarintReader| Ok(MemberEpochs { current: r.signed_int()?, previous: r.signed_int()? });
        let epochs = read_if(flags & EPOCHS != 0, r, read_epochs)?;
        let assigned = read_if(flags & ASSIGNED != 0, r, read_assignment)?;
        Ok(ShareMemberChange { metadata, epochs, assigned })
    }
}

fn put_metadata(out: &mut BytesMut, member: &ShareMemberMetadata) {
    put_optional_string(out, member.rack.as_deref());
    varint::put_bytes(out, member.client_id.as_bytes());
    varint::put_bytes(out, member.client_host.as_bytes());
    varint::put(out, member.topics.len() as u64);
    member.topics.iter().for_each(|topic| varint::put_bytes(out, topic.as_bytes()));
}

fn read_metadata(r: &mut VarintReader) -> Result<ShareMemberMetadata, MalformedBytes> {
    Ok(ShareMemberMetadata {
        rack: read_optional_string(r)?,
        client_id: r.string()?,
        client_host: r.string()?,
        topics: (0..r.count(1)?).map(|_| r.string()).collect::<Result<_, _>>()?,
    })
}
