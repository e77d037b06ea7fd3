//! [`Encoder`]: writes one value in RDB. `input`, `packed` and `stream` describe the formats.

use std::collections::BTreeMap;
use std::mem;

use bytes::{BufMut, Bytes};
use crc_fast::CrcAlgorithm::Crc64Redis;

use super::packed::Listpack;
use super::stream::HAS_SHARED_FIELDS;
use super::value::{
    HASH, LIST, REDIS_EXPIRING_HASH, SET, SORTED_SET, STREAM, VALKEY_EXPIRING_HASH,
};
use super::{Item, VALKEY_VERSION};
use crate::collection::Shape;
use crate::collection::stream::{Consumer, Entry, Group, Pending, Record, State, StreamId};

/// A node of a stream ends once its items have this [size](Item::size).
const NODE_SIZE: usize = 16 << 10;

/// The latest expiry time of a field that Redis accepts.
const REDIS_FIELD_TIME_MAX: u64 = (1 << 46) - 1;

/// The server for which a value is encoded. Two kinds of values have no encoding that all servers read:
/// a hash whose fields expire, and a stream with a string of 16,378, 2,097,146 or 268,435,450 bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Dialect {
    /// Valkey 9.1.
    #[default]
    Valkey,
    /// Redis 8.8.
    Redis,
    /// Redis 7. It reads expiring fields from 7.4 on.
    Redis7,
}

/// Collects the items of one value in memory, because RDB puts their number first. Without any item,
/// the value is the empty string.
#[derive(Debug, Default)]
pub struct Encoder {
    code: u8,
    /// The number of bytes, elements or stream nodes in `body`.
    count: u64,
    body: Vec<u8>,
    stream: Stream,
    /// The end of each field of a hash in `body`, and its expiry time.
    fields: Vec<(usize, Option<u64>)>,
    dialect: Dialect,
    has_full_trailer: bool,
}

/// The parts of a stream that are not encoded yet.
#[derive(Debug, Default)]
struct Stream {
    node: Vec<Entry>,
    node_size: usize,
    len: u64,
    first_id: Option<StreamId>,
    state: State,
    groups: Vec<Group>,
    /// By the name of their group.
    members: BTreeMap<Bytes, (Vec<Consumer>, Vec<Pending>)>,
}

impl Encoder {
    /// Creates an encoder for the servers of `dialect`.
    #[must_use]
    pub fn new(dialect: Dialect) -> Self {
        Self {
            dialect,
            ..Self::default()
        }
    }

    /// Returns whether the value is a hash in which some field expires.
    #[must_use]
    pub fn has_expiring_fields(&self) -> bool {
        self.fields.iter().any(|(_, time)| time.is_some())
    }

    /// Returns whether all dialects encode the finished value in the same way.
    pub fn is_portable(&mut self) -> bool {
        self.end_node();
        !self.has_full_trailer && !self.has_expiring_fields()
    }

    /// Adds the next item. [`Item::Unsupported`] adds nothing.
    pub fn push(&mut self, item: Item) {
        let size = item.size();
        match item {
            Item::String(piece) => {
                self.count += piece.len() as u64;
                self.body.put(piece);
            }
            Item::Element(shape, element) => {
                self.count += 1;
                put_string(&mut self.body, &element.member);
                self.code = match shape {
                    Shape::Hash => {
                        put_string(&mut self.body, &element.value);
                        self.fields.push((self.body.len(), element.expires_at()));
                        HASH
                    }
                    Shape::SortedSet => {
                        self.body.put_f64_le(element.score);
                        SORTED_SET
                    }
                    Shape::Set => SET,
                    _ => LIST,
                };
            }
            Item::Record(record) => {
                self.code = STREAM;
                self.stream.add(record, size);
                if self.stream.node_size >= NODE_SIZE {
                    self.end_node();
                }
            }
            Item::Unsupported(_) => {}
        }
    }

    /// Returns the payload of `DUMP`. It has the version of Redis 6, unless the type needs a later one.
    #[must_use]
    pub fn into_payload(self) -> Vec<u8> {
        let version = match (self.has_expiring_fields(), self.dialect) {
            (true, Dialect::Valkey) => VALKEY_VERSION,
            (true, _) => 12,
            _ if self.code == STREAM => 11,
            _ => 9,
        };
        let [start, mut payload] = self.finish(None);
        payload.splice(..0, start);
        payload.put_u16_le(version);
        let checksum = crc_fast::checksum(Crc64Redis, &payload);
        payload.put_u64_le(checksum);
        payload
    }

    /// Returns the type, the `name` and the value, in two pieces.
    pub(super) fn finish(mut self, name: Option<&[u8]>) -> [Vec<u8>; 2] {
        if self.code == STREAM {
            self.end_node();
            mem::take(&mut self.stream).finish(&mut self.body);
        }
        if self.has_expiring_fields() {
            self.insert_expiry_times();
        }
        let mut start = vec![self.code];
        if let Some(name) = name {
            put_string(&mut start, name);
        }
        if self.code == REDIS_EXPIRING_HASH {
            start.put_u64_le(self.earliest_expiry());
        }
        put_lengths(&mut start, [self.count]);
        [start, self.body]
    }

    fn insert_expiry_times(&mut self) {
        let (plain, earliest, mut start) = (mem::take(&mut self.body), self.earliest_expiry(), 0);
        for &(end, time) in &self.fields {
            let field = &plain[mem::replace(&mut start, end)..end];
            if self.dialect == Dialect::Valkey {
                self.code = VALKEY_EXPIRING_HASH;
                self.body.put(field);
                self.body.put_u64_le(time.unwrap_or(u64::MAX));
            } else {
                self.code = REDIS_EXPIRING_HASH;
                let delay = time.map_or(0, |time| time.min(REDIS_FIELD_TIME_MAX) - earliest + 1);
                put_lengths(&mut self.body, [delay]);
                self.body.put(field);
            }
        }
    }

    fn earliest_expiry(&self) -> u64 {
        let times = self.fields.iter().filter_map(|&(_, time)| time);
        times.fold(REDIS_FIELD_TIME_MAX, u64::min)
    }

    fn end_node(&mut self) {
        let entries = mem::take(&mut self.stream.node);
        let Some(base) = entries.first() else { return };
        let (mut packed, shared) = (Listpack::default(), base.fields.iter().step_by(2));
        packed.pads_trailers = self.dialect == Dialect::Redis7;
        for count in [entries.len(), 0, shared.len()] {
            packed.number(count as u64);
        }
        shared.clone().for_each(|field| packed.string(field));
        packed.number(0);
        for Entry { id, fields } in &entries {
            let (shares, pairs) = (
                fields.iter().step_by(2).eq(shared.clone()),
                fields.len() as u64 / 2,
            );
            packed.number(if shares { HAS_SHARED_FIELDS } else { 0 });
            packed.number(id.ms.wrapping_sub(base.id.ms));
            packed.number(id.seq.wrapping_sub(base.id.seq));
            if shares {
                fields
                    .iter()
                    .skip(1)
                    .step_by(2)
                    .for_each(|value| packed.string(value));
                packed.number(3 + pairs);
            } else {
                packed.number(pairs);
                fields.iter().for_each(|text| packed.string(text));
                packed.number(4 + 2 * pairs);
            }
        }
        self.has_full_trailer |= packed.has_full_trailer;
        put_string(&mut self.body, &raw_id(base.id));
        put_string(&mut self.body, &packed.finish());
        (self.count, self.stream.node_size) = (self.count + 1, 0);
    }
}

impl Stream {
    fn add(&mut self, record: Record, size: usize) {
        match record {
            Record::State(state) => self.state = state,
            Record::Entry(entry) => {
                self.first_id.get_or_insert(entry.id);
                (self.len, self.node_size) = (self.len + 1, self.node_size + size);
                self.node.push(entry);
            }
            Record::Group(group) => self.groups.push(group),
            Record::Consumer(one) => self
                .members
                .entry(one.group.clone())
                .or_default()
                .0
                .push(one),
            Record::Pending(one) => self
                .members
                .entry(one.group.clone())
                .or_default()
                .1
                .push(one),
        }
    }

    /// Writes everything that follows the nodes.
    fn finish(mut self, out: &mut Vec<u8>) {
        put_lengths(out, [self.len]);
        for id in [
            self.state.last_id,
            self.first_id.unwrap_or_default(),
            self.state.max_deleted_id,
        ] {
            put_lengths(out, [id.ms, id.seq]);
        }
        put_lengths(out, [self.state.entries_added, self.groups.len() as u64]);
        for Group {
            name,
            last_id,
            entries_read,
        } in self.groups
        {
            let (consumers, pending) = self.members.remove(&name).unwrap_or_default();
            put_string(out, &name);
            put_lengths(
                out,
                [
                    last_id.ms,
                    last_id.seq,
                    entries_read.unwrap_or(u64::MAX),
                    pending.len() as u64,
                ],
            );
            let mut owned = BTreeMap::<_, Vec<_>>::new();
            for entry in pending {
                out.extend(raw_id(entry.id));
                out.put_u64_le(entry.delivered_at);
                put_lengths(out, [entry.deliveries]);
                owned.entry(entry.consumer).or_default().push(entry.id);
            }
            put_lengths(out, [consumers.len() as u64]);
            for consumer in consumers {
                let ids = owned.remove(&consumer.name).unwrap_or_default();
                put_string(out, &consumer.name);
                out.put_u64_le(consumer.seen_at);
                out.put_u64_le(consumer.active_at.unwrap_or(u64::MAX));
                put_lengths(out, [ids.len() as u64]);
                out.extend(ids.into_iter().flat_map(raw_id));
            }
        }
    }
}

pub(super) fn put_lengths<const N: usize>(out: &mut Vec<u8>, lengths: [u64; N]) {
    for length in lengths {
        match length {
            ..0x40 => out.put_uint(length, 1),
            0x40..0x4000 => out.put_uint(0x4000 | length, 2),
            0x4000..=0xffff_ffff => out.put_uint(0x80 << 32 | length, 5),
            _ => {
                out.put_u8(0x81);
                out.put_u64(length);
            }
        }
    }
}

fn put_string(out: &mut Vec<u8>, text: &[u8]) {
    put_lengths(out, [text.len() as u64]);
    out.extend_from_slice(text);
}

fn raw_id(id: StreamId) -> [u8; 16] {
    (u128::from(id.ms) << 64 | u128::from(id.seq)).to_be_bytes()
}
