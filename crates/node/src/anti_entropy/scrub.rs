//! The audit: whether replicas hold what their clocks say (CAUSALITY rule 23).
//!
//! Repair believes clocks, so it never finds what a replica has seen and lost without a sign. For that each replica
//! compares what it holds with the next one of its partition, a span of keys at a time, by a hash `tree`: the root,
//! then the leaves, then the keys of leaves that differ. Of those keys it asks all others for an outline, judges, and
//! fetches only what it has lost itself. `auditor` asks ([`Node::audit`]); `witness` answers ([`Node::testify`]) and
//! remembers nothing.
//!
//! # Invariants
//! - `audit-1` (22): a tree is made of what the engine shows, each time, and with another salt.
//! - `audit-2` (10): a replica looks at its own version of a key before it asks for the others'. What it had purged by
//!   then, they had all seen deleted.
//!
//! *Not here*: when it is done, and how fast (`cluster/audits`).
//!
//! [`Node::audit`]: crate::Node::audit
//! [`Node::testify`]: crate::Node::testify

mod initiator;
mod merkle_tree;
mod message;
mod responder;

pub use initiator::{AuditStep, Audited, Auditor};
pub use message::{Inquiry, Testimony};
