//! The encoding of groups, and of the homes, learners and renewals that earlier formats do not store.
//!
//! # Format
//! ```text
//! Group  id | home partition | generation | founders | former founders | target | target epoch |
//!        voters | reported index | reported epoch | hosts
//! homes  for each group, in the order of the groups: home | learners
//! home   1 | region id u8, or 2 for all regions
//! renewals  for each group, in the same order: wanted generation? | (index | term of the seal)?
//! ```

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use ringwood_types::bytes::{Reader, Writer};
use ringwood_wire::{Encoded, encoded_fields, encoded_variants};

use super::super::group::{Generation, Group, GroupId, GroupMember, Seal, Survivor};
use super::super::home::{Home, HomeRefusal};
use super::super::state::Groups;

const ONE_REGION: u8 = 1;
const ALL_REGIONS: u8 = 2;

pub(super) fn write_homes(groups: &Groups, to: &mut Writer) {
    for group in groups.iter() {
        group.region.write(to);
        group.learners.write(to);
    }
}

pub(super) fn read_homes(
    from: &mut Reader<'_>,
    groups: &mut BTreeMap<GroupId, Group>,
) -> Option<()> {
    for group in groups.values_mut() {
        (group.region, group.learners) = Encoded::read(from)?;
    }
    Some(())
}

pub(super) fn write_renewals(groups: &Groups, to: &mut Writer) {
    for group in groups.iter() {
        group.renewal.write(to);
        group.seal.write(to);
    }
}

pub(super) fn read_renewals(
    from: &mut Reader<'_>,
    groups: &mut BTreeMap<GroupId, Group>,
) -> Option<()> {
    for group in groups.values_mut() {
        (group.renewal, group.seal) = Encoded::read(from)?;
    }
    Some(())
}

encoded_fields!(Seal { index, term });

encoded_fields!(Group {
    id,
    home,
    generation,
    founders,
    former_founders,
    target,
    target_since,
    voters,
    reported_index,
    reported_epoch,
    hosts,
} without {
    region: Home::default(), learners: Vec::new(), preferred_leader: None, renewal: None, seal: None
});

impl Encoded for Generation {
    fn write(&self, to: &mut Writer) {
        to.u16(self.get());
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        from.u16().map(Self::new)
    }
}

impl Encoded for Home {
    fn write(&self, to: &mut Writer) {
        match self {
            Self::Region(id) => {
                to.u8(ONE_REGION);
                id.write(to);
            }
            Self::All => to.u8(ALL_REGIONS),
        }
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        match from.u8()? {
            ONE_REGION => Encoded::read(from).map(Self::Region),
            ALL_REGIONS => Some(Self::All),
            _ => None,
        }
    }
}

encoded_fields!(GroupId { namespace, shard });

encoded_fields!(GroupMember { node, disk });

encoded_fields!(Survivor {
    shard,
    generation,
    node
});

encoded_variants!(HomeRefusal {
    1 => NotStrong {},
    2 => NotServing {},
    3 => TooFewRegions {},
});
