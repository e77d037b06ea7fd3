//! Whether a peer can be reached: directly, through a third node, or not at all.
//!
//! The link for requests records its outages here, and `relay` records the detours that it finds. A
//! link counts as cut only while a detour works. A peer that is down, paused or overloaded responds
//! on neither path, so it is not mistaken for a cut link.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ringwood_types::NodeId;
use rustls::CertificateError;
use tokio::time::Instant;

use super::error::ConnectionError;
use crate::tls::HandshakeError;

/// A link is cut once a detour has replaced it for this long. A link to a peer that has just
/// started reconnects sooner.
const CUT_AFTER: Duration = Duration::from_secs(5);

/// The reason why a link does not work.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outage {
    /// The peer does not respond, or accepts no connection.
    Unreachable,
    /// The peer's certificate expired at this time, in Unix seconds.
    CertificateExpired(u64),
    /// One side has rejected the TLS handshake for this reason.
    TlsRejected(String),
}

impl From<&ConnectionError> for Outage {
    fn from(error: &ConnectionError) -> Self {
        match error {
            ConnectionError::Tls(HandshakeError::Rejected(rustls::Error::InvalidCertificate(
                CertificateError::ExpiredContext { not_after, .. },
            ))) => Self::CertificateExpired(not_after.as_secs()),
            _ if error.is_tls_rejection() => Self::TlsRejected(error.to_string()),
            _ => Self::Unreachable,
        }
    }
}

/// The state of one link.
#[derive(Debug, Default)]
pub(super) struct Reachability(Mutex<State>);

#[derive(Debug, Default)]
enum State {
    /// The link is unused, or is connecting for the first time.
    #[default]
    Unknown,
    Up,
    Down(Outage, Option<Detour>),
}

#[derive(Clone, Copy, Debug)]
struct Detour {
    via: NodeId,
    since: Instant,
}

impl Reachability {
    pub(super) fn set_unknown(&self) {
        *self.state() = State::Unknown;
    }

    pub(super) fn set_up(&self) {
        *self.state() = State::Up;
    }

    pub(super) fn set_down(&self, outage: Outage) {
        match &mut *self.state() {
            State::Down(known, _) => *known = outage,
            state => *state = State::Down(outage, None),
        }
    }

    /// Records the node through which the peer has just responded, or that it has not responded.
    pub(super) fn set_detour(&self, via: Option<NodeId>) {
        if let State::Down(_, detour) = &mut *self.state() {
            let since = detour.map_or_else(Instant::now, |known| known.since);
            *detour = via.map(|via| Detour { via, since });
        }
    }

    pub(super) fn is_up(&self) -> bool {
        matches!(*self.state(), State::Up)
    }

    pub(super) fn is_down(&self) -> bool {
        matches!(*self.state(), State::Down(..))
    }

    /// Returns the node that relays messages to the peer, if the link is down and there is one.
    pub(super) fn detour(&self) -> Option<NodeId> {
        match *self.state() {
            State::Down(_, Some(detour)) => Some(detour.via),
            _ => None,
        }
    }

    /// Returns the outage if the peer is known to be running, so that the link is at fault.
    pub(super) fn fault(&self) -> Option<Outage> {
        let State::Down(outage, detour) = &*self.state() else {
            return None;
        };
        let is_cut = detour.is_some_and(|detour| detour.since.elapsed() >= CUT_AFTER);
        (is_cut || *outage != Outage::Unreachable).then(|| outage.clone())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn link_is_cut_only_while_a_detour_has_replaced_it_for_some_time() {
        let (link, via) = (Reachability::default(), Some(NodeId::new(3)));
        link.set_down(Outage::Unreachable);
        tokio::time::advance(10 * CUT_AFTER).await;
        assert_eq!(link.fault(), None, "the peer is down");
        link.set_detour(via);
        assert_eq!(link.fault(), None, "the peer has just started");
        tokio::time::advance(CUT_AFTER).await;
        link.set_down(Outage::Unreachable);
        link.set_detour(via);
        assert_eq!(link.fault(), Some(Outage::Unreachable));
        link.set_up();
        link.set_detour(via);
        assert_eq!((link.fault(), link.detour()), (None, None));
    }
}
