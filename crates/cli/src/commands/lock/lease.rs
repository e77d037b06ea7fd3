//! A lease that a background thread keeps alive, and a lower bound on its remaining time.
//!
//! The leader restarts a lease's timer when a keep-alive arrives, which is after it was sent. A lease
//! therefore lasts at least one TTL from the sending of its last confirmed keep-alive.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use ringwood_api::error::Code;
use ringwood_cli_core::client::{Client, ClientError, ErrorExt};
use ringwood_client::LeaseId;
use ringwood_client::blocking::Wait;
use ringwood_client::request::Lease;

/// The number of keep-alives in one TTL.
const RENEWALS: u32 = 4;
/// The pause after a keep-alive that failed.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A lease that is kept alive until this value is dropped.
pub(super) struct KeptLease {
    pub(super) id: LeaseId,
    valid_until: Arc<Mutex<Instant>>,
    _stop: Sender<()>,
}

impl KeptLease {
    /// Grants a lease for `key` and starts to keep it alive.
    pub(super) fn grant(client: &Client, key: &str, ttl: Duration) -> Result<Self, ClientError> {
        let mut servers_left = client.bases().len();
        let (sent, id) = loop {
            let sent = Instant::now();
            servers_left -= 1;
            match client.data().grant_lease(ttl).for_key(key).wait() {
                // The client does not repeat a write that may have been applied. An unused lease is
                // harmless, so this write can go to the next server.
                Err(error) if error.is_worth_waiting() && servers_left > 0 => {}
                granted => break (sent, granted?.id()),
            }
        };
        let valid_until = Arc::new(Mutex::new(sent + ttl));
        let (_stop, stopped) = mpsc::channel();
        let renewer = Renewer {
            // A server that does not respond must leave time to try the next one.
            lease: client.data().clone().with_timeout(ttl / RENEWALS).lease(id),
            ttl,
            valid_until: Arc::clone(&valid_until),
        };
        thread::spawn(move || renewer.run(&stopped));
        Ok(Self {
            id,
            valid_until,
            _stop,
        })
    }

    /// Returns the time for which the lease is certain to last, unless it is revoked.
    pub(super) fn remaining(&self) -> Duration {
        self.valid_until().saturating_duration_since(Instant::now())
    }

    pub(super) fn valid_until(&self) -> Instant {
        *lock(&self.valid_until)
    }
}

struct Renewer {
    lease: Lease,
    ttl: Duration,
    valid_until: Arc<Mutex<Instant>>,
}

impl Renewer {
    fn run(self, stopped: &Receiver<()>) {
        let mut pause = self.ttl / RENEWALS;
        while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
            let sent = Instant::now();
            pause = match self.lease.keep_alive().wait() {
                Ok(_) => {
                    *lock(&self.valid_until) = sent + self.ttl;
                    self.ttl / RENEWALS
                }
                Err(error)
                    if error.is(Code::LeaseNotFound) || error.is(Code::NamespaceNotFound) =>
                {
                    *lock(&self.valid_until) = sent;
                    return;
                }
                Err(_) => RETRY_PAUSE,
            };
        }
    }
}

fn lock(time: &Mutex<Instant>) -> MutexGuard<'_, Instant> {
    time.lock().unwrap_or_else(PoisonError::into_inner)
}
