//! [`Emulated`]: replays the commands of Redis 8 whose translation depends on the data.
//!
//! Each one becomes reads and writes that Ringwood has. Only the replay of files needs this. The import
//! from a running server copies the key instead.

use std::collections::BTreeMap;

use bytes::Bytes;
use ringwood_strong::program::MemoryStore;

use super::change::{find, listed_ids, number};
use super::{Reader, Response};
use crate::collection::stream::StreamId;
use crate::command::Command;
use crate::command::args::{Keyword, float};
use crate::interpreter;
use crate::resp::{Protocol, format_double};

/// A logged command that changes one key.
pub(super) struct Emulated<'a> {
    pub(super) name: &'a Bytes,
    pub(super) key: &'a Bytes,
    /// The other keys that it reads.
    pub(super) inputs: &'a [Bytes],
    action: Action<'a>,
}

enum Action<'a> {
    /// `BITOP`. The function gets the bits of the first input, and those that are set in at least one and
    /// in at least two of the others.
    Bits(fn(u8, u8, u8) -> u8),
    /// `AGGREGATE COUNT`, for the members of at least this many inputs, with the command's options.
    Count(usize, &'a [Bytes]),
    /// `XDELEX`, or `XACKDEL` with its group, and the options.
    Delete(Option<&'a Bytes>, &'a [Bytes]),
    /// `XNACK` with its group and options.
    Release(&'a Bytes, &'a [Bytes]),
    /// `XTRIM` or `XADD` with its options, and the id and fields of the new entry.
    Trim(Trim<'a>, &'a [Bytes]),
}

/// The treatment of an entry that a consumer group still needs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum References {
    Keep,
    /// `DELREF`: the groups forget the entry.
    Delete,
    /// `ACKED`: the entry stays.
    Respect,
}

struct Trim<'a> {
    references: References,
    len_max: Option<u64>,
    id_min: Option<&'a Bytes>,
}

/// The key that a command changes. Every method returns `None` if one of its commands fails.
struct Target<'a> {
    store: &'a mut MemoryStore,
    key: &'a [u8],
}

impl<'a> Emulated<'a> {
    /// Returns `None` if the command needs no emulation.
    pub(super) fn of(args: &'a [Bytes]) -> Option<Self> {
        let (name, rest) = args.split_first()?;
        let mut inputs: &[Bytes] = &[];
        let (key, action) = match (&*Keyword::new(name), rest) {
            (b"bitop", [operator, key, keys @ ..]) => {
                inputs = keys;
                (key, Action::Bits(bit_operator(operator)?))
            }
            (name @ (b"zunionstore" | b"zinterstore"), [key, count, rest @ ..]) => {
                let (keys, options) = rest.split_at_checked(number(count)?.try_into().ok()?)?;
                find(options, &["count"])?;
                inputs = keys;
                let least = if name == b"zunionstore" {
                    1
                } else {
                    keys.len()
                };
                (key, Action::Count(least, options))
            }
            (b"xdelex", [key, options @ ..]) => (key, Action::Delete(None, options)),
            (b"xackdel", [key, group, options @ ..]) => (key, Action::Delete(Some(group), options)),
            (b"xnack", [key, group, options @ ..]) => (key, Action::Release(group, options)),
            (b"xadd" | b"xtrim", [key, rest @ ..]) => (key, trim_action(rest)?),
            _ => return None,
        };
        Some(Self {
            name,
            key,
            inputs,
            action,
        })
    }

    /// Applies the command. Returns false if it has failed, perhaps halfway.
    pub(super) fn run(&self, store: &mut MemoryStore) -> bool {
        let mut target = Target {
            store,
            key: self.key,
        };
        let done = match &self.action {
            Action::Bits(operator) => target.combine_bits(self.inputs, *operator),
            Action::Count(least, options) => target.count_members(self.inputs, *least, options),
            Action::Delete(group, options) => target.delete_entries(*group, options),
            Action::Release(group, options) => target.release_entries(group, options),
            Action::Trim(trim, entry) => target.add_and_trim(trim, entry),
        };
        done.is_some()
    }
}

impl Target<'_> {
    fn combine_bits(&mut self, inputs: &[Bytes], operator: fn(u8, u8, u8) -> u8) -> Option<()> {
        let mut values = Vec::new();
        for key in inputs {
            values.push(
                self.call(&[b"get", key])?
                    .bytes()
                    .cloned()
                    .unwrap_or_default(),
            );
        }
        let result = Vec::from_iter((0..values.iter().map(Bytes::len).max()?).map(|at| {
            let byte = |value: &Bytes| value.get(at).copied().unwrap_or(0);
            let others = values[1..].iter().map(byte);
            let (once, twice) = others.fold((0, 0), |(once, twice): (u8, u8), bits| {
                (once | bits, twice | (once & bits))
            });
            operator(byte(&values[0]), once, twice)
        }));
        if result.is_empty() {
            return self.call(&[b"del", self.key]).map(drop);
        }
        self.call(&[b"set", self.key, &result]).map(drop)
    }

    fn count_members(&mut self, inputs: &[Bytes], least: usize, options: &[Bytes]) -> Option<()> {
        let mut members = BTreeMap::<Bytes, (usize, f64)>::new();
        for (index, key) in inputs.iter().enumerate() {
            let weight = match find(options, &["weights"]) {
                Some(at) => float(options.get(at + 1 + index)?).ok()?,
                None => 1.0,
            };
            for member in self.call(&[b"zunion", b"1", key])?.strings() {
                let (count, score) = members.entry(member).or_default();
                *count += 1;
                *score += weight;
            }
        }
        self.call(&[b"del", self.key])?;
        for (member, (count, score)) in members {
            if count >= least {
                // Redis counts the sum of opposite infinities as zero.
                let score = format_double(if score.is_nan() { 0.0 } else { score });
                self.call(&[b"zadd", self.key, score.as_bytes(), &member])?;
            }
        }
        Some(())
    }

    fn delete_entries(&mut self, group: Option<&Bytes>, options: &[Bytes]) -> Option<()> {
        let references = options.iter().find_map(|one| references_of(one));
        for id in listed_ids(options)? {
            if let Some(group) = group
                && self.call(&[b"xack", self.key, group, id])?.integer()? == 0
            {
                continue;
            }
            if self.prepare_delete(id, references.unwrap_or(References::Keep))? {
                self.call(&[b"xdel", self.key, id])?;
            }
        }
        Some(())
    }

    /// Gives the entries to the consumer with the empty name, as the reader of RDB files does.
    fn release_entries(&mut self, group: &[u8], options: &[Bytes]) -> Option<()> {
        for id in listed_ids(options)? {
            let before = self.deliveries(group, id)?;
            if before.is_none() && find(options, &["force"]).is_none() {
                continue;
            }
            let before = before.unwrap_or(0);
            let count = match (find(options, &["retrycount"]), &*Keyword::new(&options[0])) {
                (Some(at), _) => number(options.get(at + 1)?)?,
                (None, b"silent") => before.saturating_sub(1),
                (None, b"fatal") => i64::MAX.unsigned_abs(),
                (None, _) => before,
            };
            let count = count.to_string();
            let start: [&[u8]; 6] = [b"xclaim", self.key, group, b"", b"0", id];
            let end: [&[u8]; 6] = [
                b"time",
                b"0",
                b"retrycount",
                count.as_bytes(),
                b"force",
                b"justid",
            ];
            self.call(&[start, end].concat())?;
        }
        Some(())
    }

    fn add_and_trim(&mut self, trim: &Trim<'_>, entry: &[Bytes]) -> Option<()> {
        if !entry.is_empty() {
            let mut add: Vec<&[u8]> = vec![b"xadd", self.key];
            add.extend(entry.iter().map(|arg| &arg[..]));
            self.call(&add)?;
        }
        let mut len = self.call(&[b"xlen", self.key])?.integer()?.unsigned_abs();
        let len_max = trim.len_max.or(trim.id_min.map(|_| 0)).unwrap_or(len);
        let mut end = b"+".to_vec();
        if trim.references == References::Respect
            && let Some(last) = self.groups()?.into_iter().map(|(_, last)| last).min()
        {
            // A group has yet to read all later entries.
            end = last.to_string().into_bytes();
        }
        let mut start = b"-".to_vec();
        while len > len_max {
            let page = self.call(&[b"xrange", self.key, &start, &end, b"count", b"1"])?;
            let Some(id) = page
                .items()
                .first()
                .and_then(|one| one.items().first()?.bytes())
            else {
                break;
            };
            if trim
                .id_min
                .is_some_and(|least| parse_id(id) >= parse_id(least))
            {
                break;
            }
            if !self.prepare_delete(id, trim.references)? {
                start = [b"(", &id[..]].concat();
                continue;
            }
            len -= 1;
            // Unlike `XDEL`, a trim keeps the lag of the groups known. It can remove only the first entry.
            if start == b"-" {
                self.call(&[b"xtrim", self.key, b"maxlen", len.to_string().as_bytes()])?;
            } else {
                self.call(&[b"xdel", self.key, id])?;
            }
        }
        Some(())
    }

    /// Applies `references` to the entry `id`, and returns whether it may be deleted.
    fn prepare_delete(&mut self, id: &[u8], references: References) -> Option<bool> {
        if references == References::Keep {
            return Some(true);
        }
        for (group, last) in self.groups()? {
            if references == References::Delete {
                self.call(&[b"xack", self.key, &group, id])?;
            } else if last < parse_id(id)? || self.deliveries(&group, id)?.is_some() {
                return Some(false);
            }
        }
        Some(true)
    }

    /// Returns the name and the last delivered id of each group.
    fn groups(&mut self) -> Option<Vec<(Bytes, StreamId)>> {
        let reply = self.call(&[b"xinfo", b"groups", self.key])?;
        let group = |fields: &Response| match fields.items() {
            [_, name, _, _, _, _, _, last, ..] => {
                Some((name.bytes()?.clone(), parse_id(last.bytes()?)?))
            }
            _ => None,
        };
        reply.items().iter().map(group).collect()
    }

    /// Returns the number of deliveries of the entry `id`, if it is pending in `group`.
    fn deliveries(&mut self, group: &[u8], id: &[u8]) -> Option<Option<u64>> {
        let id = parse_id(id)?.to_string().into_bytes();
        let reply = self.call(&[b"xpending", self.key, group, &id, &id, b"1"])?;
        let count = reply
            .items()
            .first()
            .and_then(|one| one.items().last()?.integer());
        Some(count.map(i64::unsigned_abs))
    }

    fn call(&mut self, args: &[&[u8]]) -> Option<Response> {
        let args = args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect();
        let reply = interpreter::execute(self.store, &Command::parse(args).ok()?).ok()?;
        // Some replies are already encoded, so all are read from their encoding.
        let encoded = reply.to_bytes(Protocol::Resp2);
        let mut reader = Reader {
            input: &encoded[..],
            offset: 0,
        };
        let response = reader.response().ok();
        response.filter(|one| !matches!(one, Response::Error(_)))
    }
}

fn bit_operator(name: &[u8]) -> Option<fn(u8, u8, u8) -> u8> {
    Some(match &*Keyword::new(name) {
        b"diff" => |first, once, _| first & !once,
        b"diff1" => |first, once, _| once & !first,
        b"andor" => |first, once, _| first & once,
        b"one" => |first, once, twice| (first ^ once) & !twice,
        _ => return None,
    })
}

/// Parses the arguments of `XADD` or `XTRIM` after the key, if they have `DELREF` or `ACKED`.
fn trim_action(mut args: &[Bytes]) -> Option<Action<'_>> {
    let mut trim = Trim {
        references: References::Keep,
        len_max: None,
        id_min: None,
    };
    while let Some(option) = args.first() {
        let name = Keyword::new(option);
        let len = match &*name {
            b"idmp" => 3,
            b"maxlen" | b"minid" if args.get(1)? == "=" => 3,
            b"maxlen" | b"minid" | b"idmpauto" | b"limit" => 2,
            b"nomkstream" | b"keepref" | b"delref" | b"acked" => 1,
            _ => break,
        };
        let value = args.split_off(..len)?.last()?;
        match &*name {
            b"maxlen" => trim.len_max = Some(number(value)?),
            b"minid" => trim.id_min = Some(value),
            _ => trim.references = references_of(option).unwrap_or(trim.references),
        }
    }
    (trim.references != References::Keep).then_some(Action::Trim(trim, args))
}

fn references_of(option: &[u8]) -> Option<References> {
    match &*Keyword::new(option) {
        b"delref" => Some(References::Delete),
        b"acked" => Some(References::Respect),
        _ => None,
    }
}

fn parse_id(id: &[u8]) -> Option<StreamId> {
    StreamId::parse(id, 0)
}
