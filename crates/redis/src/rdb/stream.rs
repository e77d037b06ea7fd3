//! Reads a stream in RDB.
//!
//! ```text
//! stream    nodes | length | last id | [2: first id | max deleted id | entries added] | groups
//!           | [4: duration | size | producers | two counters]
//! producer  name | (idempotency key, id)...
//! node      base id | listpack: live count, deleted count, shared fields, 0, entries
//! entry     flags | id - base id | values, or fields and values | number of the preceding parts
//! group     name | last id | [2: entries read] | (id, delivery time, deliveries)... | consumers
//!           | [5: ids that `XNACK` has released]
//! consumer  name | seen time | [3: active time] | pending ids
//! ```
//! Every list starts with its count. Brackets give the first revision of the format that has a part.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::input::Input;
use super::packed::{Container, Packed};
use super::{Error, Item};
use crate::collection::stream::{Consumer, Entry, Group, Pending, Record, State, StreamId};

/// The flags of an entry.
const IS_DELETED: u64 = 1;
pub(super) const HAS_SHARED_FIELDS: u64 = 2;

/// Bounds the memory of one decoded entry.
const FIELDS_MAX: usize = 1 << 20;

struct Node {
    packed: Packed,
    base: StreamId,
    shared_fields: Vec<Bytes>,
}

/// Passes the entries, the state and then the records of each group to `sink`.
pub(super) fn read<E: From<Error>>(
    input: &mut Input<'_>,
    revision: u8,
    sink: &mut dyn FnMut(Item) -> Result<(), E>,
) -> Result<(), E> {
    let (mut len, mut newest) = (0, StreamId::default());
    for _ in 0..input.length()? {
        let node = Node::open(&input.string()?, input.string()?);
        let mut node = input.valid(node, "stream node")?;
        while node.packed.has_more() {
            let (flags, entry) = input.valid(node.entry(), "stream entry")?;
            if flags & IS_DELETED == 0 {
                newest = input.valid(Some(entry.id).filter(|&id| id > newest), "stream id")?;
                len += 1;
                sink(Item::Record(Record::Entry(entry)))?;
            }
        }
    }
    let (stated_len, last_id) = (input.length()?, id(input)?);
    let (_first_id, max_deleted_id, entries_added) = match revision {
        1 => (StreamId::default(), StreamId::default(), len),
        _ => (id(input)?, id(input)?, input.length()?),
    };
    let state = State {
        last_id,
        max_deleted_id,
        entries_added,
    };
    let is_consistent =
        stated_len == len && newest <= last_id && i64::try_from(entries_added).is_ok();
    sink(Item::Record(Record::State(
        input.valid(is_consistent.then_some(state), "stream")?,
    )))?;
    let mut names = BTreeSet::new();
    for _ in 0..input.length()? {
        let group = new_name(input, &mut names)?;
        read_group(input, &group, revision, |record| sink(Item::Record(record)))?;
    }
    if revision >= 4 {
        skip_producers(input)?;
    }
    Ok(())
}

/// Skips the keys with which `XADD IDMP` recognizes a repeated entry. Ringwood lacks that option.
fn skip_producers(input: &mut Input<'_>) -> Result<(), Error> {
    let (_duration, _size) = (input.length()?, input.length()?);
    for _ in 0..input.length()? {
        input.string()?;
        for _ in 0..input.length()? {
            let (_key, _id) = (input.string()?, id(input)?);
        }
    }
    let (_added, _repeated) = (input.length()?, input.length()?);
    Ok(())
}

fn read_group<E: From<Error>>(
    input: &mut Input<'_>,
    group: &Bytes,
    revision: u8,
    mut sink: impl FnMut(Record) -> Result<(), E>,
) -> Result<(), E> {
    let (last_id, mut names) = (id(input)?, BTreeSet::new());
    let entries_read = (revision >= 2).then(|| input.length()).transpose()?;
    let entries_read = entries_read.filter(|count| count.cast_signed() >= 0);
    sink(Record::Group(Group {
        name: group.clone(),
        last_id,
        entries_read,
    }))?;
    let mut unowned = BTreeMap::new();
    for _ in 0..input.length()? {
        unowned.insert(
            raw_id(input.array()?),
            (input.time()?.unwrap_or(0), input.length()?),
        );
    }
    let mut assign = |input: &mut Input<'_>, consumer: &Bytes, count: u64| {
        let next = |_| {
            let id = raw_id(input.array()?);
            let (delivered_at, deliveries) = input.valid(unowned.remove(&id), "pending entry")?;
            Ok(Record::Pending(Pending {
                group: group.clone(),
                id,
                consumer: consumer.clone(),
                delivered_at,
                deliveries,
            }))
        };
        (0..count).map(next).collect::<Result<Vec<_>, Error>>()
    };
    for _ in 0..input.length()? {
        let (name, seen_at) = (new_name(input, &mut names)?, input.time()?.unwrap_or(0));
        let active_at = if revision >= 3 {
            input.time()?
        } else {
            Some(seen_at)
        };
        sink(Record::Consumer(Consumer {
            group: group.clone(),
            name: name.clone(),
            seen_at,
            active_at,
        }))?;
        let count = input.length()?;
        assign(input, &name, count)?
            .into_iter()
            .try_for_each(&mut sink)?;
    }
    // A pending entry needs an owner here, so the consumer with the empty name gets the released ones.
    if revision >= 5
        && let count @ 1.. = input.length()?
    {
        let name = Bytes::new();
        let released = assign(input, &name, count)?;
        if !names.contains(&name) {
            sink(Record::Consumer(Consumer {
                group: group.clone(),
                name,
                seen_at: 0,
                active_at: None,
            }))?;
        }
        released.into_iter().try_for_each(&mut sink)?;
    }
    Ok(input.valid(unowned.is_empty().then_some(()), "pending entry")?)
}

impl Node {
    fn open(base: &[u8], listpack: Bytes) -> Option<Self> {
        let mut packed = Packed::open(Container::Listpack, listpack)?;
        let (_live, _deleted) = (packed.entry()?, packed.entry()?);
        let shared_fields = counted(&mut packed, 1)?;
        let base = raw_id(base.try_into().ok()?);
        (packed.entry()? == "0").then_some(Self {
            packed,
            base,
            shared_fields,
        })
    }

    fn entry(&mut self) -> Option<(u64, Entry)> {
        let packed = &mut self.packed;
        let flags: u64 = packed.number()?;
        let id = StreamId {
            ms: self.base.ms.wrapping_add_signed(packed.number()?),
            seq: self.base.seq.wrapping_add_signed(packed.number()?),
        };
        let fields: Vec<_> = match flags & HAS_SHARED_FIELDS {
            0 => counted(packed, 2)?,
            _ => (self.shared_fields.iter())
                .flat_map(|field| [Some(field.clone()), packed.entry()])
                .collect::<Option<_>>()?,
        };
        let _parts = packed.entry()?;
        (!fields.is_empty()).then_some((flags, Entry { id, fields }))
    }
}

/// Reads a number of fields, and `width` entries for each.
fn counted(packed: &mut Packed, width: usize) -> Option<Vec<Bytes>> {
    let count = packed
        .number::<usize>()
        .filter(|&count| count <= FIELDS_MAX)?;
    (0..count * width).map(|_| packed.entry()).collect()
}

fn new_name(input: &mut Input<'_>, names: &mut BTreeSet<Bytes>) -> Result<Bytes, Error> {
    let name = input.string()?;
    input.valid(names.insert(name.clone()).then_some(name), "repeated name")
}

fn id(input: &mut Input<'_>) -> Result<StreamId, Error> {
    Ok(StreamId {
        ms: input.length()?,
        seq: input.length()?,
    })
}

fn raw_id(bytes: [u8; 16]) -> StreamId {
    let [ms, seq] = [0, 1].map(|half| u64::from_be_bytes(bytes.as_chunks::<8>().0[half]));
    StreamId { ms, seq }
}
