//! Detects that the key of a held lock was deleted.
//!
//! A delete releases the lock and leaves its lease alive, so keep-alives do not reveal it. The lock
//! is held as long as its key exists and was created at the revision that is the fencing token.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use ringwood_cli_core::client::Client;
use ringwood_client::blocking::Wait;
use ringwood_client::{Consistency, Namespace};

/// The time between two reads of the key.
const INTERVAL: Duration = Duration::from_secs(1);
/// The time limit of one read. It bounds the delay that the last read adds to the command.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Reads the key of a lock on a background thread, until this value is dropped.
pub(super) struct KeyCheck {
    key: Arc<LockKey>,
    _stop: Sender<()>,
}

struct LockKey {
    namespace: Namespace,
    name: String,
    token: String,
    is_deleted: AtomicBool,
}

impl KeyCheck {
    /// Starts to check the lock `name`, which was acquired with the fencing token `token`.
    pub(super) fn start(client: &Client, name: &str, token: &str) -> Self {
        // A stale read, as with `--consistency one`, could miss a lock that was just acquired.
        let namespace = client.data().clone().with_consistency(Consistency::Quorum);
        let key = Arc::new(LockKey {
            namespace: namespace.with_timeout(TIMEOUT),
            name: name.to_owned(),
            token: token.to_owned(),
            is_deleted: AtomicBool::new(false),
        });
        let (_stop, stopped) = mpsc::channel();
        let polled = Arc::clone(&key);
        thread::spawn(move || {
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                polled.read();
            }
        });
        Self { key, _stop }
    }

    /// Returns whether a read has found that the key was deleted.
    pub(super) fn is_deleted(&self) -> bool {
        self.key.is_deleted.load(Ordering::Relaxed)
    }

    /// Reads the key without waiting for the next interval.
    pub(super) fn refresh(&self) {
        self.key.read();
    }
}

impl LockKey {
    /// A read that fails proves nothing. If the server stays unavailable, the lease ends the program.
    fn read(&self) {
        let Ok(entry) = self.namespace.get(&self.name).wait() else {
            return;
        };
        let created = entry.and_then(|entry| entry.create_revision);
        if created.is_none_or(|created| created.to_string() != self.token) {
            self.is_deleted.store(true, Ordering::Relaxed);
        }
    }
}
