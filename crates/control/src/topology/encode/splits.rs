//! The encoding of shard tables and of preferred leaders.
//!
//! # Format
//! ```text
//! leaders  for each group, in the order of the groups: preferred leader?
//! tables   list of: namespace | list of shards | next id u16
//! shard    id u16 | span | origin | state | filled | sealed | confirmations | abort reason?
//! origin   0 initial, 1 | parent, or 2 | lower parent | upper parent | fence
//! state    1 filling, 2 serving, or (3 splitting, 4 retired, 5 removed, 6 merging) | lower child | upper child
//! ```
//! A merge needs format 12, and names its child twice.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;

use ringwood_types::NamespaceId;
use ringwood_types::bytes::{Reader, Writer};
use ringwood_wire::{Encoded, encoded_fields, encoded_variants};

use super::super::group::{Group, GroupId};
use super::super::shard_table::{
    AbortReason, Merge, ShardEntry, ShardState, ShardTable, SplitRefusal,
};
use super::super::span::{Boundary, Span};
use super::super::state::Groups;
use super::read_by_id;

pub(super) fn write(groups: &Groups, to: &mut Writer) {
    for group in groups.iter() {
        group.preferred_leader.write(to);
    }
    to.count(groups.tables().len());
    for (namespace, table) in groups.tables() {
        namespace.write(to);
        table.write(to);
    }
}

/// Reads the preferred leaders into `groups`, and returns the tables.
pub(super) fn read(
    from: &mut Reader<'_>,
    groups: &mut BTreeMap<GroupId, Group>,
) -> Option<BTreeMap<NamespaceId, Arc<ShardTable>>> {
    for group in groups.values_mut() {
        group.preferred_leader = Encoded::read(from)?;
    }
    let tables = read_by_id(from, |(id, _): &(NamespaceId, ShardTable)| *id)?;
    let shared = tables
        .into_values()
        .map(|(id, table)| (id, Arc::new(table)));
    Some(shared.collect())
}

impl Encoded for ShardTable {
    fn write(&self, to: &mut Writer) {
        to.count(self.iter().len());
        self.iter().for_each(|entry| entry.write(to));
        to.u16(self.next_id());
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        let entries = read_by_id(from, |entry: &ShardEntry| entry.id)?;
        Some(Self::from_entries(
            entries.into_values().collect(),
            from.u16()?,
        ))
    }
}

impl Encoded for ShardState {
    fn write(&self, to: &mut Writer) {
        to.u8(match self {
            Self::Filling => 1,
            Self::Serving => 2,
            Self::Splitting { .. } => 3,
            Self::Retired { .. } => 4,
            Self::Removed { .. } => 5,
            Self::Merging { .. } => 6,
        });
        self.children()
            .into_iter()
            .flatten()
            .for_each(|id| to.u16(id));
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        let tag = from.u8()?;
        let mut pair = || Some([from.u16()?, from.u16()?]);
        Some(match tag {
            1 => Self::Filling,
            2 => Self::Serving,
            3 => Self::Splitting { children: pair()? },
            4 => Self::Retired { children: pair()? },
            5 => Self::Removed { children: pair()? },
            6 => Self::Merging {
                child: pair().filter(|[lower, upper]| lower == upper)?[0],
            },
            _ => return None,
        })
    }
}

impl Encoded for ShardEntry {
    fn write(&self, to: &mut Writer) {
        to.u16(self.id);
        self.span.write(to);
        match self.merge {
            None => self.parent.write(to),
            Some(Merge { parents, fence }) => {
                to.u8(2);
                parents.into_iter().for_each(|id| to.u16(id));
                fence.write(to);
            }
        }
        self.state.write(to);
        self.filled.write(to);
        self.sealed.write(to);
        self.confirmations.write(to);
        self.aborted.write(to);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        let (id, span) = (from.u16()?, Span::read(from)?);
        let (parent, merge) = match from.u8()? {
            0 => (None, None),
            1 => (Some(from.u16()?), None),
            2 => {
                let (parents, fence) = ([from.u16()?, from.u16()?], u64::read(from)?);
                (None, Some(Merge { parents, fence }))
            }
            _ => return None,
        };
        Some(Self {
            id,
            span,
            parent,
            merge,
            state: Encoded::read(from)?,
            filled: Encoded::read(from)?,
            sealed: Encoded::read(from)?,
            confirmations: Encoded::read(from)?,
            aborted: Encoded::read(from)?,
        })
    }
}

encoded_fields!(Boundary { key });

encoded_variants!(Span {
    1 => Hash { first, last },
    2 => Range { start, end },
});

encoded_variants!(SplitRefusal {
    1 => AnotherStage {},
    2 => Indivisible {},
    3 => Exhausted {},
    4 => Unmergeable {},
});

encoded_variants!(AbortReason {
    1 => DiskFull {},
    2 => Stalled {},
    3 => TooBusy {},
    4 => LeaseSpansBoth {},
    5 => LeaderChanged {},
    6 => LossAccepted {},
    7 => NotEmpty {},
    240 => Renewal {},
});
