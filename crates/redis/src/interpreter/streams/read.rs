//! `XREAD` and `XREADGROUP`. A program makes one attempt, and returns a null if there is no entry.

use bytes::Bytes;

use super::progress::Progress;
use super::{OpenStream, RECORD_WORK, commit, first, groups, ids, now, open, shown};
use crate::collection::stream::{Entry, Group, Pending, StreamId};
use crate::command::{Spec, StreamRead};
use crate::interpreter::db::{Db, Outcome, fail};
use crate::resp::Reply;

pub(super) fn run(db: &Db<'_>, spec: &Spec, args: &[Bytes]) -> Outcome {
    let read = StreamRead::parse(spec.id, args)?;
    let (count, mut found) = (read.count.unwrap_or(u64::MAX), Vec::new());
    for (key, id) in read.keys.iter().zip(read.ids) {
        let entries = match read.group {
            None => unless_empty(without_group(db, key, id, count)?),
            Some((group, consumer)) => {
                let suffix = " in XREADGROUP with GROUP option";
                let (stream, group) = groups::open_group(db, key, group, suffix)?;
                GroupRead {
                    stream,
                    group,
                    consumer,
                    count,
                }
                .run(db, &read, id)?
            }
        };
        found.extend(entries.map(|entries| (Reply::Bulk(key.clone()), entries)));
    }
    Ok(if found.is_empty() {
        Reply::NullArray
    } else {
        Reply::Keyed(found)
    })
}

fn without_group(db: &Db<'_>, key: &Bytes, id: &[u8], count: u64) -> Outcome<Vec<Entry>> {
    let mut stream = open(db, key)?;
    let ids = match id {
        b"$" => return Ok(Vec::new()),
        b"+" => stream.state()?.last_id..=StreamId::MAX,
        b">" => {
            return fail(
                "ERR The > ID can be specified only when calling XREADGROUP using the GROUP \
                 <group> <consumer> option.",
            );
        }
        _ => ids::above(ids::exact(id)?),
    };
    let ranks = stream.ranks(&ids)?;
    stream.entries(first(ranks, count))
}

/// A consumer's read of one stream.
struct GroupRead<'d, 'a> {
    stream: OpenStream<'d>,
    group: Group,
    consumer: &'a Bytes,
    count: u64,
}

impl GroupRead<'_, '_> {
    /// Returns the entries, or `None` if the reply leaves the stream out.
    fn run(mut self, db: &Db<'_>, read: &StreamRead<'_>, id: &[u8]) -> Outcome<Option<Reply>> {
        let entries = match id {
            b">" => unless_empty(self.deliver(db, read.no_ack)?),
            b"$" | b"+" => {
                let id = shown(id);
                return fail(format!(
                    "ERR The {id} ID is meaningless in the context of XREADGROUP: you want to read \
                     the history of this consumer by specifying a proper ID, or use the > ID to \
                     get new messages. The {id} ID would just return an empty result set."
                ));
            }
            _ => Some(self.deliver_again(db, ids::exact(id)?)?),
        };
        if entries.is_some() || !read.no_touch {
            let is_active = entries.is_some() && id == b">" && !read.no_ack;
            groups::touch(
                db,
                &mut self.stream,
                (&self.group.name, self.consumer),
                is_active,
            )?;
        }
        commit(self.stream)?;
        Ok(entries)
    }

    /// Takes the entries that the group has not read.
    fn deliver(&mut self, db: &Db<'_>, no_ack: bool) -> Outcome<Vec<Entry>> {
        let ranks = self.stream.ranks(&ids::above(self.group.last_id))?;
        let entries = self.stream.entries(first(ranks, self.count))?;
        if entries.is_empty() {
            return Ok(entries);
        }
        let progress = Progress::of(&mut self.stream)?;
        for entry in &entries {
            progress.advance(&mut self.group, entry.id);
            if !no_ack {
                db.spend(2 * RECORD_WORK)?;
                self.stream.put_pending(&Pending {
                    group: self.group.name.clone(),
                    id: entry.id,
                    consumer: self.consumer.clone(),
                    delivered_at: now(db),
                    deliveries: 1,
                })?;
            }
        }
        self.stream.put_group(&self.group)?;
        Ok(entries)
    }

    /// Returns the consumer's pending entries above `after`. A deleted entry has no fields.
    fn deliver_again(&mut self, db: &Db<'_>, after: StreamId) -> Outcome {
        let (stream, group, mut replies) = (&mut self.stream, &self.group.name, Vec::new());
        let ranks = stream.pending_ranks(group, Some(self.consumer), &ids::above(after))?;
        for mut pending in stream.pending_at(group, first(ranks, self.count))? {
            db.spend(RECORD_WORK)?;
            let Some(entry) = stream.entry(pending.id)? else {
                replies.push(Reply::Array(vec![pending.id.into(), Reply::NullArray]));
                continue;
            };
            pending.delivered_at = now(db);
            pending.deliveries = pending.deliveries.saturating_add(1);
            stream.put_pending(&pending)?;
            replies.push(entry.into());
        }
        Ok(Reply::Array(replies))
    }
}

fn unless_empty(entries: Vec<Entry>) -> Option<Reply> {
    (!entries.is_empty()).then(|| Reply::from_iter(entries))
}
