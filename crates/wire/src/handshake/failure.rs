//! The error of a failed handshake: the side that refused, and its reason.

use core::fmt;

use super::message::Message;
use super::refusal::Refusal;

/// The side that refused a handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
    /// This node refused the peer.
    Here(Refusal),
    /// The peer refused this node. The refusal is unauthenticated and could come from an
    /// intermediary.
    ByPeer(Refusal),
}

/// A failed handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The side that refused, and its reason.
    pub why: Refused,
}

impl Failure {
    /// Returns the message to send before the connection is closed, if any.
    #[must_use]
    pub const fn message_to_send(&self) -> Option<Message> {
        match self.why {
            Refused::Here(reason) => Some(Message::Refused(reason)),
            Refused::ByPeer(_) => None,
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.why {
            Refused::Here(reason) => write!(f, "this node refused the peer: {reason}"),
            Refused::ByPeer(reason) => write!(f, "the peer refused this node: {reason}"),
        }
    }
}

impl core::error::Error for Failure {}
