//! The request and the response that brokers exchange.

use ringwood_wire::{Kind, RpcRequest, encoded_fields};

use crate::pubsub::topic::{Message, Topic};

/// Messages for a peer, changes of the sender's subscriptions, and a request for a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub(super) header: Header,
    /// The messages with their numbers, which increase.
    pub(super) messages: Vec<(u64, Message)>,
}

encoded_fields!(Request { header, messages });

/// Confirms the messages of a [`Request`], and grants a lease on the sender's subscriptions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    pub(super) header: Header,
}

encoded_fields!(Response { header });

impl RpcRequest for Request {
    type Answer = Response;
    const KIND: Kind = Kind::PubSubRequest;
    const ANSWER: Kind = Kind::PubSubResponse;
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Header {
    /// Identifies the sending process.
    pub(super) boot: u64,
    /// The sender's copy of the receiver's table.
    pub(super) held: Position,
    /// Changes of the sender's table.
    pub(super) update: Option<Update>,
}

encoded_fields!(Header { boot, held, update });

/// One state of the table of one process. Version 0 is the empty table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) boot: u64,
    pub(super) version: u64,
}

encoded_fields!(Position { boot, version });

/// The counts at `version` of the topics that have changed since `base`. With a base of 0, it
/// replaces the whole table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Update {
    pub(super) base: u64,
    pub(super) version: u64,
    pub(super) counts: Vec<(Topic, u64)>,
}

encoded_fields!(Update {
    base,
    version,
    counts
});
