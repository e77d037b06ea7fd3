//! [`PeerSecret`]: the peer secrets of a running node, which can be replaced.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ringwood_control::topology::TokenHash;
use ringwood_node::hash_token;
use ringwood_wire::handshake::{Secret, SecretTooShort};
use tokio::sync::watch;

/// The secrets with which a node authenticates new peer connections. All clones share them.
#[derive(Clone, Debug)]
pub struct PeerSecret {
    keys: Arc<Mutex<Keys>>,
    removals: watch::Sender<()>,
}

#[derive(Clone, Debug)]
struct Keys {
    secret: Secret,
    /// The hash of each accepted secret.
    hashes: Vec<TokenHash>,
}

impl PeerSecret {
    /// Creates a single secret.
    ///
    /// # Errors
    /// [`SecretTooShort`].
    pub fn new(bytes: &[u8]) -> Result<Self, SecretTooShort> {
        Self::accepting(bytes, &[])
    }

    /// Creates a secret with which the node connects, and `others` that it accepts too.
    ///
    /// # Errors
    /// [`SecretTooShort`].
    pub fn accepting(own: &[u8], others: &[&[u8]]) -> Result<Self, SecretTooShort> {
        let secret = Secret::accepting(own, others)?;
        let hashes = others
            .iter()
            .copied()
            .chain([own])
            .map(hash_token)
            .collect();
        Ok(Self {
            keys: Arc::new(Mutex::new(Keys { secret, hashes })),
            removals: watch::Sender::new(()),
        })
    }

    /// Uses the secrets of `new` from the next handshake on. If that removes a secret, the open
    /// connections end.
    pub fn replace(&self, new: &Self) {
        let new = new.lock().clone();
        let mut keys = self.lock();
        let has_removal = keys.hashes.iter().any(|old| !new.hashes.contains(old));
        *keys = new;
        if has_removal {
            self.removals.send_replace(());
        }
    }

    pub(super) fn current(&self) -> Secret {
        self.lock().secret.clone()
    }

    /// Returns a channel that changes with each later removal of a secret.
    pub(super) fn removals(&self) -> watch::Receiver<()> {
        self.removals.subscribe()
    }

    fn lock(&self) -> MutexGuard<'_, Keys> {
        self.keys.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
