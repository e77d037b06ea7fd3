//! The eventually consistent path: Dynamo-style quorum replication.
//!
//! Any node can coordinate a client's request. `prepare` validates it, and `coordinator` runs it on
//! the replicas of its keys, with read repair and sloppy quorums. `replica` is the other side: it
//! executes a coordinator's requests on this node's store. `handoff` delivers the writes that were
//! stored for unreachable replicas (hinted handoff).

pub(crate) mod coordinator;
pub(crate) mod handoff;
pub(crate) mod prepare;
pub(crate) mod replica;
