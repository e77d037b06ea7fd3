//! `SCAN`, which pages through the keys of a namespace in order.
//!
//! The position of a scan contains a key, but Redis clients expect a cursor that is a 64-bit number. Each
//! node therefore keeps a table from random numbers to positions, which all its connections share.
//! A cursor that is not in the table gets an error, so a scan never skips keys silently.
//!
//! The table is bounded. It first evicts the cursors that a client has already used, so that a long
//! scan does not push out the cursors of other clients.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use ringwood_env::{Random, SystemRandom};
use ringwood_node::Scan;
use ringwood_redis::collection::Shape;
use ringwood_redis::command::ScanOptions;
use ringwood_redis::resp::{ErrorReply, Reply};
use ringwood_strong::model::Kind;
use ringwood_types::NamespaceId;

use super::database::Database;
use crate::context::RequestContext;
use crate::data::consistency::RequestedConsistency;
use crate::data::kv::Kv;
use crate::data::strong::ReadOptions;
use crate::error::Result;

/// The maximum memory of the table of cursors, in bytes.
const TABLE_LEN_MAX: usize = 16 << 20;
/// The estimated memory of a cursor apart from its position, in bytes.
const CURSOR_OVERHEAD: usize = 160;
/// A cursor has at most this many bits, because some clients store it in a double.
const CURSOR_BITS: u32 = 53;

const UNKNOWN_CURSOR: ErrorReply = ErrorReply::constant(
    "ERR invalid cursor: it has expired, or belongs to another node or database; start again with 0",
);

/// Runs `SCAN` with the arguments `args`.
pub(super) async fn scan(
    database: &Database<'_>,
    context: &RequestContext<'_>,
    args: &[Bytes],
) -> Result<Reply> {
    let (cursors, namespace) = (&database.redis.state.cursors, database.namespace.id());
    let parsed = ScanOptions::cursor(&args[0]).and_then(|cursor| {
        let options = ScanOptions::parse(&args[1..], true)?;
        let position = (cursor != 0).then(|| cursors.lock().resume(namespace, cursor));
        let position = position.map(|found| found.ok_or(UNKNOWN_CURSOR));
        Ok((options, position.transpose()?))
    });
    let (options, position) = match parsed {
        Ok(parsed) => parsed,
        Err(error) => return Ok(error.into()),
    };
    let (keys, next) = page(database, context, position, &options).await?;
    let cursor = next.map_or(0, |next| cursors.lock().issue(namespace, next));
    let is_wanted = |(key, kind): &(Bytes, Kind)| {
        let type_name = Shape::of(*kind).map_or("string", Shape::name).as_bytes();
        let wanted = options.type_name.as_ref();
        wanted.is_none_or(|wanted| wanted.eq_ignore_ascii_case(type_name))
            && options.pattern.matches(key)
    };
    let keys = keys.into_iter().filter(is_wanted).map(|(key, _)| key);
    Ok(Reply::Array(vec![
        Reply::bulk(cursor.to_string()),
        keys.collect(),
    ]))
}

/// Reads the keys after `position` that are in the caller's scope, and that have the fixed prefix of
/// the pattern if that is narrower. Returns them with their types, and the next position.
async fn page(
    database: &Database<'_>,
    context: &RequestContext<'_>,
    position: Option<String>,
    options: &ScanOptions,
) -> Result<(Vec<(Bytes, Kind)>, Option<String>)> {
    let own = context.principal().scope().map_or("", |scope| scope.prefix);
    let prefix = Some(options.pattern.prefix()).filter(|it| it.starts_with(own.as_bytes()));
    let (kv, prefix) = (
        Kv::new(database.redis.backend),
        prefix.unwrap_or(own.as_bytes()),
    );
    let count = usize::try_from(options.count).unwrap_or(usize::MAX);
    let scan = Scan {
        prefix: (!prefix.is_empty()).then(|| Bytes::copy_from_slice(prefix)),
        limit: count.min(kv.page_entries_max()),
        keys_only: true,
        cursor: position,
        ..Scan::default()
    };
    if let Some(strong) = database.as_strong() {
        let page = (strong.scan(context, scan, ReadOptions::default(), false)).await?;
        let keys = page
            .items
            .into_iter()
            .map(|item| (item.key, item.record.kind()));
        return Ok((keys.collect(), page.cursor.map(|cursor| cursor.to_string())));
    }
    let (namespace, levels) = (
        Arc::clone(&database.namespace),
        RequestedConsistency::default(),
    );
    let page = kv.scan(context, namespace, scan, levels).await?.page;
    let keys = page
        .entries
        .into_iter()
        .map(|entry| (entry.key, Kind::PLAIN));
    Ok((keys.collect(), page.cursor))
}

/// The cursors that this node has issued.
#[derive(Default)]
pub(super) struct Cursors(Mutex<Table>);

impl Cursors {
    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The order of eviction: whether the cursor is still unused, and then its age.
type Rank = (bool, u64);

#[derive(Default)]
struct Table {
    entries: HashMap<u64, Entry>,
    by_rank: BTreeMap<Rank, u64>,
    issued: u64,
    len: usize,
}

struct Entry {
    namespace: NamespaceId,
    position: String,
    rank: Rank,
}

impl Table {
    /// Returns a new cursor for `position`.
    fn issue(&mut self, namespace: NamespaceId, position: String) -> u64 {
        self.len += CURSOR_OVERHEAD + position.len();
        while self.len > TABLE_LEN_MAX
            && let Some((_, cursor)) = self.by_rank.pop_first()
            && let Some(evicted) = self.entries.remove(&cursor)
        {
            self.len -= CURSOR_OVERHEAD + evicted.position.len();
        }
        let cursor = loop {
            let cursor = SystemRandom.next_u64() >> (u64::BITS - CURSOR_BITS);
            if cursor != 0 && !self.entries.contains_key(&cursor) {
                break cursor;
            }
        };
        self.issued += 1;
        let rank = (true, self.issued);
        self.by_rank.insert(rank, cursor);
        let entry = Entry {
            namespace,
            position,
            rank,
        };
        self.entries.insert(cursor, entry);
        cursor
    }

    /// Returns the position of `cursor`. The cursor stays valid, because the client may retry.
    fn resume(&mut self, namespace: NamespaceId, cursor: u64) -> Option<String> {
        let entry = self.entries.get_mut(&cursor);
        let entry = entry.filter(|entry| entry.namespace == namespace)?;
        self.by_rank.remove(&entry.rank);
        entry.rank.0 = false;
        self.by_rank.insert(entry.rank, cursor);
        Some(entry.position.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_scan_evicts_its_own_cursors_first() {
        let (mut table, namespace) = (Table::default(), NamespaceId::new(1));
        let paused = table.issue(namespace, "paused".into());
        let key = "k".repeat(64 << 10);
        let first = table.issue(namespace, key.clone());
        let mut cursor = first;
        for _ in 0..2 * TABLE_LEN_MAX / key.len() {
            assert!(table.resume(namespace, cursor).is_some());
            cursor = table.issue(namespace, key.clone());
        }
        assert!(table.len <= TABLE_LEN_MAX);
        assert_eq!(table.resume(namespace, first), None);
        assert_eq!(table.resume(NamespaceId::new(2), paused), None);
        assert_eq!(table.resume(namespace, paused).unwrap(), "paused");
    }
}
