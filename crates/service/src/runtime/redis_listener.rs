//! The state of the Redis listener that other nodes ask for: its address, its roster, and its `SCAN`
//! cursors.
//!
//! A cursor is a random number that ends with some bits of its issuer's id. The table of cursors is
//! bounded. It first evicts the cursors that a client has already used, so that a long scan does not
//! push out the cursors of other clients.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use ringwood_env::{Random, SystemRandom};
use ringwood_redis::discovery::{Report, Roles, Roster};
use ringwood_types::{NamespaceId, NodeId};
use ringwood_wire::{Encoded, Kind, RpcRequest, encoded_variants};

/// The maximum memory of the table of cursors, in bytes.
const TABLE_LEN_MAX: usize = 16 << 20;
/// The estimated memory of a cursor apart from its position, in bytes.
const CURSOR_OVERHEAD: usize = 160;
/// A cursor has at most this many bits, because some clients store it in a double.
const CURSOR_BITS: u32 = 53;
/// The bits of a cursor that come from the id of its issuer.
const ISSUER_MASK: u64 = 0xff;

/// A question to the Redis listener of another node.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RedisRequest {
    /// Asks for the position of a cursor.
    Cursor { namespace: NamespaceId, cursor: u64 },
}

// The tags 1 and 7 are retired.
encoded_variants!(RedisRequest {
    2 => Cursor { namespace, cursor },
});

impl RpcRequest for RedisRequest {
    type Answer = Option<String>;
    const KIND: Kind = Kind::RedisRequest;
    const ANSWER: Kind = Kind::RedisResponse;
}

/// Asks a listener for its [`Report`] and its further listeners. It has the kind of a [`RedisRequest`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum RolesRequest {
    Report,
}

encoded_variants!(RolesRequest { 20 => Report {} });

impl RpcRequest for RolesRequest {
    type Answer = (Report, Roles);
    const KIND: Kind = Kind::RedisRequest;
    const ANSWER: Kind = Kind::RedisResponse;
}

/// The address, the roster and the cursors of this node's listener.
#[derive(Default)]
pub(crate) struct RedisListener {
    /// Unset if the listener is off.
    pub(crate) address: OnceLock<SocketAddr>,
    roster: Mutex<Roster>,
    cursors: Mutex<Table>,
}

impl RedisListener {
    pub(crate) const fn may_have_issued(node: NodeId, cursor: u64) -> bool {
        (node.get() ^ cursor) & ISSUER_MASK == 0
    }

    /// Returns a new cursor of the node `me` for `position`.
    pub(crate) fn issue(&self, me: NodeId, namespace: NamespaceId, position: String) -> u64 {
        self.cursors().issue(me.get(), namespace, position)
    }

    /// Answers the encoded request of a peer. Returns `None` if it is malformed.
    pub(super) fn serve(&self, request: &[u8]) -> Option<Vec<u8>> {
        if RolesRequest::decode(request).is_ok() {
            let roster = self.roster();
            return Some((roster.report().clone(), roster.roles.clone()).to_vec());
        }
        Some(self.answer(RedisRequest::decode(request).ok()?).to_vec())
    }

    pub(crate) fn roster(&self) -> MutexGuard<'_, Roster> {
        self.roster.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn answer(&self, request: RedisRequest) -> Option<String> {
        let RedisRequest::Cursor { namespace, cursor } = request;
        self.cursors().resume(namespace, cursor)
    }

    fn cursors(&self) -> MutexGuard<'_, Table> {
        self.cursors.lock().unwrap_or_else(PoisonError::into_inner)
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
    fn issue(&mut self, issuer: u64, namespace: NamespaceId, position: String) -> u64 {
        self.len += CURSOR_OVERHEAD + position.len();
        while self.len > TABLE_LEN_MAX
            && let Some((_, cursor)) = self.by_rank.pop_first()
            && let Some(evicted) = self.entries.remove(&cursor)
        {
            self.len -= CURSOR_OVERHEAD + evicted.position.len();
        }
        let cursor = loop {
            let random = SystemRandom.next_u64() >> (u64::BITS - CURSOR_BITS);
            let cursor = random & !ISSUER_MASK | issuer & ISSUER_MASK;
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
        let paused = table.issue(7, namespace, "paused".into());
        let key = "k".repeat(64 << 10);
        let first = table.issue(7, namespace, key.clone());
        let mut cursor = first;
        for _ in 0..2 * TABLE_LEN_MAX / key.len() {
            assert!(table.resume(namespace, cursor).is_some());
            cursor = table.issue(7, namespace, key.clone());
        }
        assert!(table.len <= TABLE_LEN_MAX);
        assert_eq!(table.resume(namespace, first), None);
        assert_eq!(table.resume(NamespaceId::new(2), paused), None);
        assert_eq!(table.resume(namespace, paused).unwrap(), "paused");
    }
}
