//! The white-box check of the rows that a node stores for its shards.
//!
//! Clients cannot see the elements of a deleted collection, or a usage that is slightly wrong. The
//! check therefore recomputes both from the rows. It runs when no snapshot is in transfer.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

use bytes::Bytes;
use ringwood_lsm::ReadOptions;
use ringwood_node::Node;
use ringwood_strong::format::{STATE_KEYSPACE, Slot, Table, decode_record};
use ringwood_strong::model::{CollectionId, Usage};
use ringwood_wire::{Encoded, Reader};

use crate::strong::Broken;
use crate::strong::invariant::EQUAL_REPLICAS;
use crate::world::state::Sim;

/// What the rows of one copy claim, and what they add up to.
#[derive(Debug, Default)]
struct Totals {
    stored_usage: Usage,
    usage: Usage,
    /// The size of each collection's elements, according to its head.
    claimed: BTreeMap<CollectionId, u64>,
    /// The size of each collection's element rows.
    found: BTreeMap<CollectionId, u64>,
}

/// Checks that every element row has a head, and that all sizes are exact.
pub(super) fn check_rows(sim: &Sim) -> Result<(), Broken> {
    for (at, member) in sim.nodes.iter().enumerate() {
        let copies = member.serving().map(totals);
        let copies = copies.and_then(|copies| member.unless_faulty(copies));
        for (slot, totals) in copies.unwrap_or_default() {
            if totals.usage != totals.stored_usage || totals.claimed != totals.found {
                let what = format!("the rows of slot {slot} on n{at} disagree: {totals:?}");
                return Err((EQUAL_REPLICAS, what));
            }
        }
    }
    Ok(())
}

fn totals(node: &Node) -> ringwood_lsm::Result<BTreeMap<Slot, Totals>> {
    let mut copies = BTreeMap::<Slot, Totals>::new();
    let Ok(state) = node.engine().keyspace(STATE_KEYSPACE) else {
        return Ok(copies);
    };
    // Slot 0 has the marks of the copies, and no rows.
    let first = Slot::new(1).prefix();
    let rows = state.range((Included(&first[..]), Unbounded), &ReadOptions::default())?;
    for row in rows.entries() {
        let (key, value) = row?;
        let mut key = Reader(&key);
        let slot = Slot::new(u64::from_be_bytes(key.array().expect("a row has a slot")));
        let table = Table::read(&mut key).expect("a row has a table");
        copies.entry(slot).or_default().add(table, key.0, &value);
    }
    Ok(copies)
}

impl Totals {
    fn add(&mut self, table: Table, key: &[u8], value: &[u8]) {
        let len = match table {
            Table::Keys => {
                let record = decode_record(value, Bytes::copy_from_slice).expect("a valid record");
                let collection = record.collection.filter(|one| one.elements_len > 0);
                (self.claimed).extend(collection.map(|one| (one.id, one.elements_len)));
                self.usage.keys += 1;
                key.len() + record.value.len()
            }
            Table::Elements => {
                let (id, _) = CollectionId::of_row_key(key).expect("a valid row key");
                *self.found.entry(id).or_default() += (key.len() + value.len()) as u64;
                key.len() + value.len()
            }
            Table::Usage => {
                return self.stored_usage = Usage::decode(value).expect("a valid usage");
            }
            _ => 0,
        };
        self.usage.bytes += i64::try_from(len).expect("a row fits in memory");
    }
}
