//! The persistent encoding of changes of a consumer group member.

use bytes::{BufMut, BytesMut};
use serde_bytes::ByteBuf;

use crate::group::consumer::{
    ClassicMemberMetadata, ConsumerMemberChange, ConsumerMemberMetadata, CurrentAssignment, MemberState,
    StoredConsumerMember,
};
use crate::group::entry::{put_optional_string, read_optional_string};
use crate::group::modern::{MemberDelta, flag_if_some, put_assignment, read_assignment, read_if};
use crate::group::owned_partitions::OwnedPartitions;
use milepost_types::varint::{self, MalformedBytes, VarintReader};

// A flag for each changed part of a member.
const METADATA: u8 = 1;
const TARGET: u8 = 2;
const CURRENT: u8 = 4;

impl MemberDelta for ConsumerMemberChange {
    type Member = StoredConsumerMember;

    fn apply(self, member: &mut StoredConsumerMember) {
        if let Some(metadata) = self.metadata {
            member.metadata = metadata;
        }
        if let Some(target) = self.target {
            member.target = target;
        }
        if let Some(current) = self.current {
            member.current = current;
        }
    }

    fn flags(&self) -> u8 {
        flag_if_some(METADATA, &self.metadata)
            | flag_if_some(TARGET, &self.target)
            | flag_if_some(CURRENT, &self.current)
    }

    fn put(&self, out: &mut BytesMut) {
        if let Some(metadata) = &self.metadata {
            put_metadata(out, metadata);
        }
        if let Some(target) = &self.target {
            put_assignment(out, target);
        }
        if let Some(current) = &self.current {
            put_current(out, current);
        }
    }

    fn read(flags: u8, r: &mut VarintReader) -> Result<ConsumerMemberChange, MalformedBytes> {
        if flags & !(METADATA | TARGET | CURRENT) != 0 {
            return Err(MalformedBytes);
        }
        let metadata = read_if(flags & METADATA != 0, r, read_metadata)?;
        let target = read_if(flags & TARGET != 0, r, read_assignment)?;
        let current = read_if(flags & CURRENT != 0, r, read_current)?;
        Ok(ConsumerMemberChange { metadata, target, current })
    }
}

fn put_metadata(out: &mut BytesMut, member: &ConsumerMemberMetadata) {
    put_optional_string(out, member.instance_id.as_deref());
    put_optional_string(out, member.rack.as_deref());
    varint::put_bytes(out, member.client_id.as_bytes());
    varint::put_bytes(out, member.client_host.as_bytes());
    varint::put_signed(out, member.rebalance_timeout_ms.into());
    varint::put(out, member.topics.len() as u64);
    member.topics.iter().for_each(|topic| varint::put_bytes(out, topic.as_bytes()));
    put_optional_string(out, member.topic_pattern.as_deref());
    put_optional_string(out, member.assignor.as_deref());
    out.put_u8(member.classic.is_some().into());
    if let Some(classic) = &member.classic {
        varint::put_signed(out, classic.session_timeout_ms.into());
        varint::put(out, classic.protocols.len() as u64);
        for (name, metadata) in &classic.protocols {
            varint::put_bytes(out, name.as_bytes());
            varint::put_bytes(out, metadata);
        }
    }
}

fn read_metadata(r: &mut VarintReader) -> Result<ConsumerMemberMetadata, MalformedBytes> {
    Ok(ConsumerMemberMetadata {
        instance_id: read_optional_string(r)?,
        rack: read_optional_string(r)?,
        client_id: r.string()?,
        client_host: r.string()?,
        rebalance_timeout_ms: r.signed_int()?,
        topics: (0..r.count(1)?).map(|_| r.string()).collect::<Result<_, _>>()?,
        topic_pattern: read_optional_string(r)?,
        assignor: read_optional_string(r)?,
        classic: match r.byte()? {
            0 => None,
            1 => Some(read_classic(r)?),
            _ => return Err(MalformedBytes),
        },
    })
}

fn read_classic(r: &mut VarintReader) -> Result<ClassicMemberMetadata, MalformedBytes> {
    let session_timeout_ms = r.signed_int()?;
    let protocol = |r: &mut VarintReader| Ok((r.string()?, ByteBuf::from(r.bytes()?.to_vec())));
    let protocols = (0..r.count(2)?).map(|_| protocol(r)).collect::<Result<_, _>>()?;
    Ok(ClassicMemberMetadata { session_timeout_ms, protocols })
}

fn put_current(out: &mut BytesMut, current: &CurrentAssignment) {
    varint::put_signed(out, current.epoch.into());
    varint::put_signed(out, current.previous_epoch.into());
    out.put_u8(match current.state {
        MemberState::Stable => 0,
        MemberState::Unrevoked => 1,
        MemberState::Unreleased => 2,
    });
    current.assigned.put(out, current.epoch);
    current.pending_revocation.put(out, current.epoch);
}

fn read_current(r: &mut VarintReader) -> Result<CurrentAssignment, MalformedBytes> {
    let epoch = r.signed_int()?;
    let previous_epoch = r.signed_int()?;
    let state = match r.byte()? {
        0 => MemberState::Stable,
        1 => MemberState::Unrevoked,
        2 => MemberState::Unreleased,
        _ => return Err(MalformedBytes),
    };
    let assigned = OwnedPartitions::read(r, epoch)?;
    let pending_revocation = OwnedPartitions::read(r, epoch)?;
    Ok(CurrentAssignment { epoch, previous_epoch, state, assigned, pending_revocation })
}
