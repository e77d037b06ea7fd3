//! The issued tokens that this node accepts.
//!
//! Requests look tokens up without a lock, in an immutable set that each change replaces. A
//! standalone node stores the set itself. A cluster member gets it from its control plane, directly
//! from the committed topology, so a revocation does not wait for this node's disk.
//!
//! # Invariants
//! - `tokens-3`: a member accepts issued tokens only while its topology is known to be current: its
//!   boot is registered, and its metadata log is working. The stored topology of a restarted member
//!   may precede a revocation that the member had already applied.
//!
//! # Format
//! Keyspace `system` of a standalone node, with the encoding of the topology:
//! ```text
//! "token/" name → Token
//! ```
//! The record of a token whose namespace does not exist is ignored. Namespace ids are never reused,
//! so the batch that drops a namespace also revokes its tokens (`tokens-2`).

use std::fmt;
use std::ops::Bound;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arc_swap::ArcSwapOption;
use ringwood_control::topology::{Command, Token, TokenHash, Tokens};
use ringwood_lsm::{Batch, Durability, Keyspace, ReadOptions};
use ringwood_wire::Encoded;
use sha2::{Digest, Sha256};

use super::{Node, NodeInner};
use crate::error::{NodeError, OpenError};
use crate::namespace::Namespace;
use crate::storage::catalog::Catalog;

const PREFIX: &[u8] = b"token/";
const PREFIX_END: &[u8] = b"token0";
/// An upper bound on the encoded size of a token, in bytes.
const RECORD_LEN_MAX: usize = 512;

/// Returns the hash under which a token's secret is stored. A secret is random and too long to
/// guess, so it needs neither a salt nor a slow hash function.
#[must_use]
pub fn hash_token(secret: &[u8]) -> TokenHash {
    TokenHash(Sha256::digest(secret).into())
}

/// Access to the issued tokens of a node. See [`Node::tokens`].
#[derive(Clone, Copy, Debug)]
pub struct TokenRegistry<'a> {
    shared: &'a NodeInner,
}

/// The state behind a [`TokenRegistry`].
pub(crate) struct TokenTable {
    /// `None` while the node accepts no issued token (`tokens-3`).
    accepted: ArcSwapOption<Tokens>,
    /// The set before the latest restore that moved a token to another namespace.
    before_transfer: ArcSwapOption<Tokens>,
    version: AtomicU64,
    /// The records on this node's disk. The lock serializes all changes of a standalone node's metadata.
    local: Mutex<LocalTokens>,
    /// A listener is removed once it returns `false`.
    listeners: Mutex<Vec<Box<dyn Fn() -> bool + Send>>>,
}

struct LocalTokens {
    /// May include tokens of dropped namespaces. The next change deletes them.
    stored: Tokens,
    /// Whether the metadata group decides the tokens instead.
    is_member: bool,
}

/// The tokens of a standalone node, locked for a change that is part of a larger batch.
pub(super) struct LockedTokens<'a> {
    registry: TokenRegistry<'a>,
    local: MutexGuard<'a, LocalTokens>,
}

impl Node {
    /// Returns the issued tokens.
    #[must_use]
    pub fn tokens(&self) -> TokenRegistry<'_> {
        self.shared.tokens()
    }

    /// Durably adds a token to a standalone node.
    ///
    /// # Errors
    /// [`NodeError::Token`], [`NodeError::NoSuchNamespace`], or those of [`commit_locally`](Self::commit_locally).
    pub fn create_token_locally(&self, token: Token) -> Result<(), NodeError> {
        let command = Command::CreateToken { token };
        self.commit_locally(|_| Ok(command)).map(drop)
    }

    /// Durably revokes a token of a standalone node. This also works on a full disk.
    ///
    /// # Errors
    /// [`NodeError::Token`], or those of [`commit_locally`](Self::commit_locally).
    pub fn revoke_token_locally(&self, name: &str) -> Result<(), NodeError> {
        let command = Command::RevokeToken { name: name.into() };
        self.commit_locally(|_| Ok(command)).map(drop)
    }

    /// Returns the time by which tokens expire, and at which their lifetimes start. It is this node's
    /// time, unless a majority of the members is ahead of it or behind it.
    #[must_use]
    pub fn token_time(&self) -> ringwood_env::UnixMillis {
        let store = &self.shared.store;
        let own = store.db().now();
        (store.peer_time().correct_if_ahead(own)).max(store.majority.for_reads(own))
    }
}

impl NodeInner {
    pub(crate) const fn tokens(&self) -> TokenRegistry<'_> {
        TokenRegistry { shared: self }
    }
}

impl<'a> TokenRegistry<'a> {
    /// Calls `work` with the tokens. This takes no lock, so call it for each request.
    ///
    /// # Errors
    /// [`NodeError::NoView`] if this node cannot know which tokens have been revoked.
    #[inline]
    pub fn with<T>(self, work: impl FnOnce(&Tokens) -> T) -> Result<T, NodeError> {
        let accepted = self.shared.tokens.accepted.load();
        accepted.as_deref().map(work).ok_or(NodeError::NoView)
    }

    /// Returns whether a scoped token belongs to `namespace`, and not to another one of that name.
    ///
    /// The tokens and the catalog apply the switch of a restore at different times. A token from before
    /// the switch therefore belongs to both namespaces, until the set shows that it is revoked.
    #[must_use]
    pub fn is_issued_for(self, token: &Token, namespace: &Namespace) -> bool {
        let is_for = |one: &Token, id| one.scope.as_ref().is_some_and(|at| at.namespace_id == id);
        let was_transferred = || {
            let earlier = self.shared.tokens.before_transfer.load();
            let earlier = earlier.as_ref().and_then(|all| all.find(&token.hash));
            earlier.is_some_and(|one| is_for(one, namespace.id()))
        };
        is_for(token, namespace.id())
            || namespace.predecessor.is_some_and(|id| is_for(token, id))
            || was_transferred()
    }

    /// Returns a number that grows with every change. Read it before a lookup, and the result of
    /// the lookup holds for as long as the number stays the same.
    #[inline]
    #[must_use]
    pub fn version(self) -> u64 {
        self.shared.tokens.version.load(Acquire)
    }

    /// Returns the number of tokens for which this node's log has room. A snapshot of the metadata
    /// holds all tokens, and must fit in one batch.
    #[must_use]
    pub const fn capacity(self) -> usize {
        self.shared.limits.batch_len_max / 2 / RECORD_LEN_MAX
    }

    /// Calls `listener` after every change, until it returns `false`. It must not block.
    pub fn on_change(self, listener: impl Fn() -> bool + Send + 'static) {
        lock(&self.shared.tokens.listeners).push(Box::new(listener));
    }

    /// Returns the tokens with which a standalone node starts a cluster.
    pub(crate) fn local(self) -> Arc<Tokens> {
        Arc::new(lock(&self.shared.tokens.local).valid(&self.shared.catalog))
    }

    /// Ends local changes, and accepts no token until the control plane publishes a set.
    pub(crate) fn become_member(self) {
        let mut local = lock(&self.shared.tokens.local);
        local.is_member = true;
        self.publish(None);
    }

    /// Deletes the local records. The metadata log must already hold them.
    pub(crate) fn delete_local(self) -> ringwood_lsm::Result<()> {
        let mut local = lock(&self.shared.tokens.local);
        let none = Tokens::default();
        if local.stored == none {
            return Ok(());
        }
        let (db, system) = (self.shared.store.db(), self.shared.store.system());
        let mut batch = Batch::new().allow_on_full_disk();
        local.add_changes(&none, system, &mut batch)?;
        db.write(&batch, Durability::Synced)?;
        local.stored = none;
        Ok(())
    }

    /// Replaces the set that requests see, unless it is already this one.
    pub(crate) fn publish(self, tokens: Option<Arc<Tokens>>) {
        let table = &self.shared.tokens;
        let earlier = table.accepted.load();
        if earlier.as_ref().map(Arc::as_ptr) == tokens.as_ref().map(Arc::as_ptr) {
            return;
        }
        if let (Some(old), Some(new)) = (&*earlier, &tokens)
            && old.iter().any(|one| {
                new.find(&one.hash)
                    .is_some_and(|now| now.scope != one.scope)
            })
        {
            table.before_transfer.store(Some(Arc::clone(old)));
        }
        // ORDER: a reader that sees the new version must also see the new set.
        table.accepted.store(tokens);
        table.version.fetch_add(1, Release);
        lock(&table.listeners).retain(|listener| listener());
    }

    /// Locks the tokens of a standalone node. Fails with [`NodeError::NoView`] on a cluster member.
    pub(super) fn lock_local(self) -> Result<LockedTokens<'a>, NodeError> {
        let local = lock(&self.shared.tokens.local);
        match local.is_member {
            true => Err(NodeError::NoView),
            false => Ok(LockedTokens {
                registry: self,
                local,
            }),
        }
    }
}

impl LockedTokens<'_> {
    pub(super) fn valid(&self) -> Arc<Tokens> {
        Arc::new(self.local.valid(&self.registry.shared.catalog))
    }

    /// Adds the writes that store `tokens` to `batch`.
    pub(super) fn add_changes(
        &self,
        tokens: &Tokens,
        batch: &mut Batch,
    ) -> ringwood_lsm::Result<()> {
        self.local
            .add_changes(tokens, self.registry.shared.store.system(), batch)
    }

    /// Accepts `tokens` from now on. Their batch must be durable.
    pub(super) fn publish(&mut self, tokens: &Arc<Tokens>) {
        self.local.stored.clone_from(tokens);
        // A new set makes every connection check its token again.
        if !matches!(self.registry.with(|old| *old == **tokens), Ok(true)) {
            self.registry.publish(Some(Arc::clone(tokens)));
        }
    }
}

impl TokenTable {
    /// Reads the local records. Only a standalone node accepts them.
    pub(crate) fn load(
        system: &Keyspace,
        catalog: &Catalog,
        is_standalone: bool,
    ) -> Result<Self, OpenError> {
        let damaged = |key: &[u8]| OpenError::DamagedSystemRecord {
            record: key.escape_ascii().to_string(),
        };
        let mut records = Vec::new();
        let range = (Bound::Included(PREFIX), Bound::Excluded(PREFIX_END));
        let mut iter = system.range(range, &ReadOptions::default())?;
        iter.seek_to_first()?;
        while iter.valid() {
            records.push(Token::decode(iter.value()).map_err(|_| damaged(iter.key()))?);
            iter.next()?;
        }
        let local = LocalTokens {
            stored: Tokens::from_records(records).ok_or_else(|| damaged(PREFIX))?,
            is_member: !is_standalone,
        };
        Ok(Self {
            accepted: ArcSwapOption::new(is_standalone.then(|| Arc::new(local.valid(catalog)))),
            before_transfer: ArcSwapOption::empty(),
            version: AtomicU64::new(0),
            local: Mutex::new(local),
            listeners: Mutex::default(),
        })
    }
}

impl fmt::Debug for TokenTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TokenTable")
            .field("version", &self.version)
            .finish_non_exhaustive()
    }
}

impl LocalTokens {
    /// Adds the difference between the stored records and `tokens` to `batch`.
    fn add_changes(
        &self,
        tokens: &Tokens,
        system: &Keyspace,
        batch: &mut Batch,
    ) -> ringwood_lsm::Result<()> {
        for removed in (self.stored.iter()).filter(|one| tokens.named(&one.name).is_none()) {
            batch.delete(system.id(), &key_of(removed))?;
        }
        let is_stored = |one: &Token| {
            self.stored
                .named(&one.name)
                .is_some_and(|old| **old == *one)
        };
        for added in tokens.iter().filter(|one| !is_stored(one)) {
            batch.put(system.id(), &key_of(added), &added.to_vec())?;
        }
        Ok(())
    }

    /// Returns the stored tokens without those of dropped namespaces.
    fn valid(&self, catalog: &Catalog) -> Tokens {
        let namespaces = catalog.by_id();
        let mut tokens = self.stored.clone();
        tokens.retain_namespaces(|id| namespaces.binary_search_by_key(&id, |one| one.id()).is_ok());
        tokens
    }
}

fn key_of(token: &Token) -> Vec<u8> {
    [PREFIX, token.name.as_bytes()].concat()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
