//! Keeps one namespace from taking all the room for hints, intents or region hints.
//!
//! Any namespace may fill the first three quarters of a size limit. The last quarter is the
//! *reserve*, of which a namespace may take only as much as it leaves free. One busy namespace thus
//! stops at seven eighths of the limit, and the others can still write.
//!
//! Exact totals per namespace would need a scan of all hints after a restart. The reserve instead
//! charges each namespace for the bytes that it adds, and reduces all charges in proportion as the
//! queues drain. A restart clears the charges.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use ringwood_types::{Epoch, NamespaceId};
use ringwood_wire::{Encoded, Reader};

use crate::namespace::owner_id;

/// The bytes of a reserve that each namespace uses.
#[derive(Debug, Default)]
pub(super) struct Reserve(Mutex<BTreeMap<NamespaceId, u64>>);

/// The state of a store with a size limit, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Usage {
    pub(super) len: u64,
    pub(super) len_max: u64,
}

impl Reserve {
    /// Returns whether a store has room for the encoded write `request`, whose record has `len`
    /// bytes. If so, the caller is expected to store it.
    pub(super) fn admit(&self, usage: Usage, request: &[u8], len: u64) -> bool {
        let free = usage.len_max.saturating_sub(usage.len);
        if len > free {
            return false;
        }
        let Some(used) = (usage.len_max / 4).checked_sub(free) else {
            return true;
        };
        let mut charges = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let charged: u64 = charges.values().sum();
        if charged > used {
            charges.retain(|_, charge| {
                let reduced = u128::from(*charge) * u128::from(used) / u128::from(charged);
                *charge = u64::try_from(reduced).unwrap_or(used);
                *charge > 0
            });
        }
        let charge = charges.entry(namespace_of(request)).or_default();
        let has_room = *charge < free;
        if has_room {
            *charge += len;
        }
        has_room
    }
}

/// Returns the namespace of an encoded write, which follows the tag and the epoch. Chunks count
/// towards the namespace of their value. A malformed request gets the id 0.
pub(super) fn namespace_of(request: &[u8]) -> NamespaceId {
    let mut reader = Reader(request.get(1..).unwrap_or_default());
    let namespace = Epoch::read(&mut reader).and_then(|_| NamespaceId::read(&mut reader));
    namespace.map_or(NamespaceId::new(0), owner_id)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stores writes of a namespace until one is rejected, and returns their size.
    fn fill(reserve: &Reserve, usage: &mut Usage, namespace: u8) -> u64 {
        let before = usage.len;
        while reserve.admit(*usage, &[3, 0, namespace, 0, 0, 0], 10) {
            usage.len += 10;
        }
        usage.len - before
    }

    #[test]
    fn each_namespace_leaves_room_and_regains_its_share_after_a_delivery() {
        let reserve = Reserve::default();
        for _ in 0..2 {
            let mut usage = Usage {
                len: 0,
                len_max: 8000,
            };
            let stored = [1, 2, 1, 3].map(|namespace| fill(&reserve, &mut usage, namespace));
            assert_eq!(stored, [7000, 500, 0, 250]);
        }
    }
}
