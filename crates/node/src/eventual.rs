//! The eventually consistent path: Dynamo-style quorum replication.
//!
//! Any node can coordinate a client's request. `prepare` validates it, and `coordinator` runs it on
//! the replicas of its keys, with read repair and sloppy quorums. A `lane` runs many coordinators
//! in turns. `replica` is the other side: it executes a coordinator's requests on this node's store.
//! `handoff` delivers the writes that were stored for unreachable replicas (hinted handoff).
//! `intents` runs the background work for the writes that no replica could accept (ownerless
//! writes). `shipping` sends this node's writes to the other regions.

pub(crate) mod coordinator;
pub(crate) mod handoff;
pub(crate) mod intents;
pub(crate) mod lane;
pub(crate) mod prepare;
pub(crate) mod replica;
pub(crate) mod shipping;
