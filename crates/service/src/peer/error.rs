//! The reasons why a peer connection ends.

use std::io;

use ringwood_wire::frame::FrameError;
use ringwood_wire::handshake::{self, Failure};
use ringwood_wire::kind::NotUnderstood;
use ringwood_wire::{Kind, Malformed};

use crate::tls::HandshakeError;

/// The reason why a peer connection ended or could not be established.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectionError {
    /// A socket operation failed.
    #[error(transparent)]
    Io(io::Error),
    /// The received bytes are not valid frames.
    #[error(transparent)]
    Frame(FrameError),
    /// The TLS handshake failed.
    #[error(transparent)]
    Tls(#[from] HandshakeError),
    /// The peer has sent TLS to this node, which has no certificate.
    #[error(
        "the peer uses TLS, but this node does not; set --peer-tls-cert, --peer-tls-key and \
         --peer-tls-ca"
    )]
    PeerUsesTls,
    /// The peer closed the connection during the TLS handshake, which this node requires.
    #[error(
        "the peer closed the connection during the TLS handshake; it may be starting or stopping. \
         If this repeats and it has no certificate, give it one, or start this node with \
         --peer-tls-mode optional"
    )]
    TlsUnanswered,
    /// The peer has sent plain text, which this node refuses.
    #[error(
        "the peer does not use TLS, which this node requires; give it a certificate, or move the \
         cluster to TLS with --peer-tls-mode optional"
    )]
    PeerLacksTls,
    /// The peer closed the connection.
    #[error("the peer closed the connection")]
    Closed,
    /// The peer closed the connection in the middle of a message.
    #[error("the peer closed the connection in the middle of a message")]
    Truncated,
    /// One side refused the handshake.
    #[error(transparent)]
    Handshake(#[from] Failure),
    /// Connecting or the handshake timed out.
    #[error("the peer did not complete the handshake within {} s", handshake::TIMEOUT.as_secs())]
    HandshakeTimeout,
    /// The peer sent a message of an unknown kind.
    #[error(transparent)]
    NotUnderstood(#[from] NotUnderstood),
    /// The peer sent a message that is not valid at this point.
    #[error("the peer sent an unexpected message of kind {0}")]
    Unexpected(Kind),
    /// Messages have waited through a pause of this process.
    #[error("this process was paused, so it dropped the messages that had waited meanwhile")]
    Paused,
    /// This node no longer accepts a secret or a CA that it accepted at the handshake.
    #[error("a peer secret or a CA was removed, so the peer must authenticate again")]
    CredentialRemoved,
    /// A request number was not greater than the previous one.
    #[error("the peer repeated a request number")]
    Replayed,
    /// A response could not be decoded.
    #[error("cannot decode a message of kind {kind}: {cause}")]
    Malformed {
        /// The kind of the response.
        kind: Kind,
        /// The position at which decoding failed.
        cause: Malformed,
    },
    /// The peer does not support the request.
    #[error("the peer does not support this request")]
    Unsupported,
    /// The response did not arrive before the deadline.
    #[error("the peer did not respond in time")]
    TimedOut,
    /// The peer sent nothing while a response was due.
    #[error("the peer has sent nothing for {} s", super::STALL_TIMEOUT.as_secs())]
    Silent,
    /// The peer stopped reading.
    #[error("the peer has read nothing for {} s", super::STALL_TIMEOUT.as_secs())]
    WriteStalled,
    /// The connection was idle for too long.
    #[error("the connection was idle")]
    Idle,
    /// The peer knows a later process with this node's id. Holds the generation of that process.
    #[error("another process is running with this node's id")]
    Replaced(u64),
    /// This node closed the connection because it has no further use for it.
    #[error("the connection is no longer needed")]
    Dropped,
}

impl ConnectionError {
    /// Returns whether one side refused the other, so that only another configuration can help.
    pub(crate) const fn is_refusal(&self) -> bool {
        matches!(self, Self::Handshake(_) | Self::PeerUsesTls) || self.is_tls_rejection()
    }

    /// Returns whether one side rejected the other's TLS handshake, usually for its certificate.
    pub(super) const fn is_tls_rejection(&self) -> bool {
        matches!(
            self,
            Self::Tls(HandshakeError::Rejected(_) | HandshakeError::NotANode(_))
        )
    }
}

impl From<io::Error> for ConnectionError {
    /// In TLS 1.3, the dialling side learns only at its first read that its certificate was rejected.
    fn from(error: io::Error) -> Self {
        let rejected = |error| Self::Tls(HandshakeError::Rejected(error));
        error.downcast().map_or_else(Self::Io, rejected)
    }
}

impl From<FrameError> for ConnectionError {
    fn from(error: FrameError) -> Self {
        match error {
            // These bytes start a TLS record with an alert or with a handshake message.
            FrameError::NoFrame([21 | 22, 3]) => Self::PeerUsesTls,
            error => Self::Frame(error),
        }
    }
}
