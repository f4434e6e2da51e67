//! The replicated state that consumer groups (KIP-848) and share groups (KIP-932) have in common (Kafka:
//! `ModernGroup`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use milepost_types::varint::{self, MalformedBytes, VarintReader};
use milepost_types::{TopicId, arc_map};

/// Partitions by topic. Topics without partitions are left out.
pub type Assignment = BTreeMap<TopicId, BTreeSet<i32>>;

/// The epochs and the members of a group, with their assignments. A new coordinator needs no other state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound(deserialize = "M: DeserializeOwned"))]
pub struct StoredModernGroup<M: Serialize> {
    /// Counts the changes of the group. Each change contains the revision that it creates. It is rejected if it does
    /// not follow the current revision, because the coordinator computed it from another state.
    pub revision: u64,
    /// The group epoch. It increases when members, subscriptions or the subscribed topics change.
    pub epoch: i32,
    /// The group epoch of the target assignment.
    pub assignment_epoch: i32,
    /// Digest of the ids and partition counts of the subscribed topics at the last change of `epoch`.
    pub topics_digest: u32,
    #[serde(with = "arc_map")]
    pub members: BTreeMap<String, Arc<M>>,
}

/// A change of a group. Changed parts are replaced as a whole.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ModernGroupChange<C> {
    pub revision: u64,
    pub epoch: i32,
    pub assignment_epoch: i32,
    pub topics_digest: u32,
    /// By member id; `None` removes the member.
    pub members: Vec<(String, Option<C>)>,
}

/// The changed parts of a member.
pub trait MemberDelta: Sized {
    type Member: Serialize + Clone + Default;

    fn apply(self, member: &mut Self::Member);
    /// One bit for each part that is set; never [`REMOVED`].
    fn flags(&self) -> u8;
    fn put(&self, out: &mut BytesMut);
    /// # Errors
    /// An unknown flag, or a part is missing or malformed.
    fn read(flags: u8, r: &mut VarintReader) -> Result<Self, MalformedBytes>;
}

/// Stands in place of the flags of a member that is removed.
const REMOVED: u8 = 8;

impl<M: Serialize> StoredModernGroup<M> {
    pub(super) fn apply<C: MemberDelta<Member = M>>(&mut self, change: ModernGroupChange<C>)
    where
        M: Clone + Default,
    {
        self.revision = change.revision;
        self.epoch = change.epoch;
        self.assignment_epoch = change.assignment_epoch;
        self.topics_digest = change.topics_digest;
        for (id, delta) in change.members {
            match delta {
                Some(delta) => delta.apply(Arc::make_mut(self.members.entry(id).or_default())),
                None => drop(self.members.remove(&id)),
            }
        }
    }
}

/// The persistent encoding.
impl<C: MemberDelta> ModernGroupChange<C> {
    pub(super) fn put(&self, out: &mut BytesMut) {
        varint::put(out, self.revision);
        varint::put_signed(out, self.epoch.into());
        varint::put_signed(out, self.assignment_epoch.into());
        out.put_u32(self.topics_digest);
        varint::put(out, self.members.len() as u64);
        for (id, delta) in &self.members {
            varint::put_bytes(out, id.as_bytes());
            out.put_u8(delta.as_ref().map_or(REMOVED, C::flags));
            if let Some(delta) = delta {
                delta.put(out);
            }
        }
    }

    pub(super) fn read(r: &mut VarintReader) -> Result<Self, MalformedBytes> {
        let revision = r.u64()?;
        let epoch = r.signed_int()?;
        let assignment_epoch = r.signed_int()?;
        let topics_digest = u32::from_be_bytes(r.array()?);
        let member = |r: &mut VarintReader| {
            let id = r.string()?;
            Ok(match r.byte()? {
                REMOVED => (id, None),
                flags => (id, Some(C::read(flags, r)?)),
            })
        };
        let members = (0..r.count(2)?).map(|_| member(r)).collect::<Result<_, _>>()?;
        Ok(ModernGroupChange { revision, epoch, assignment_epoch, topics_digest, members })
    }
}

/// The flag of a changed part of a member; 0 if the part has not changed.
pub(super) fn flag_if_some<T>(flag: u8, part: &Option<T>) -> u8 {
    if part.is_some() { flag } else { 0 }
}

/// Decodes a part of a member if its flag is set.
pub(super) fn read_if<T>(
    is_set: bool,
    r: &mut VarintReader,
    read: impl FnOnce(&mut VarintReader) -> Result<T, MalformedBytes>,
) -> Result<Option<T>, MalformedBytes> {
    is_set.then(|| read(r)).transpose()
}

/// Partitions are ordered; each is encoded as the difference to the previous one.
pub(super) fn put_assignment(out: &mut BytesMut, assignment: &Assignment) {
    varint::put(out, assignment.len() as u64);
    for (topic, partitions) in assignment {
        out.put_slice(topic.as_bytes());
        varint::put(out, partitions.len() as u64);
        let mut previous = 0;
        for partition in partitions {
            varint::put(out, (partition - previous) as u64);
            previous = *partition;
        }
    }
}

pub(super) fn read_assignment(r: &mut VarintReader) -> Result<Assignment, MalformedBytes> {
    let mut assignment = Assignment::new();
    for _ in 0..r.count(17)? {
        let topic = TopicId::from_bytes(r.array()?);
        let mut previous = 0i32;
        let partitions = assignment.entry(topic).or_default();
        for _ in 0..r.count(1)? {
            previous = previous.checked_add(r.int()?).ok_or(MalformedBytes)?;
            partitions.insert(previous);
        }
    }
    Ok(assignment)
}
