//! [`Withdrawal`]: ends a peer connection after this node has stopped accepting a secret or a CA.
//!
//! The holder of a leaked credential could otherwise keep its connection for ever. Every connection from
//! before the change ends, and the peer proves itself again with the next handshake.

use std::future::pending;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use super::error::ConnectionError;
use super::{PeerConfig, PeerSecret};
use crate::tls::PeerTls;

/// The connections end at random times within this many milliseconds. A reconnection takes about 50 ms,
/// so most of them work at any moment, and requests keep their quorums.
const SPREAD_MS: u64 = 2000;

/// Follows the credentials that a node accepts, on behalf of one connection.
pub(super) struct Withdrawal {
    secrets: Option<watch::Receiver<()>>,
    cas: Option<watch::Receiver<()>>,
    delay: Duration,
}

impl Withdrawal {
    /// Starts to follow the credentials. Call it before the handshake, so that no removal is missed.
    pub(super) fn from_now(config: &PeerConfig) -> Self {
        Self {
            secrets: config.secret.as_ref().map(PeerSecret::removals),
            cas: config.tls.as_ref().map(PeerTls::removals),
            delay: Duration::from_millis(config.random.next_u64() % SPREAD_MS),
        }
    }

    /// INVARIANT peers-7: completes when the connection must end.
    pub(super) async fn due(&mut self) -> ConnectionError {
        tokio::select! {
            () = next_removal(self.secrets.as_mut()) => {}
            () = next_removal(self.cas.as_mut()) => {}
        }
        sleep(self.delay).await;
        ConnectionError::CredentialRemoved
    }
}

async fn next_removal(removals: Option<&mut watch::Receiver<()>>) {
    match removals {
        // The configuration of the connection owns the sender, so the channel stays open.
        Some(removals) => _ = removals.changed().await,
        None => pending().await,
    }
}
