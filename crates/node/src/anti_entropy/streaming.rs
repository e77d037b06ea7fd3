//! What replicas tell each other of whole partitions: when one joins or is rebuilt, and to repair.
//!
//! Whoever lacks something asks another replica for page after page ([`Node::next_page`], a [`Pull`]); that
//! answers each by itself and remembers nothing ([`Node::pull`], a [`Pulled`]); and what came is applied
//! ([`Node::take`]), with how far it has come. So either side may stop and start at any time, and it goes on behind
//! the last page. Clients write meanwhile. And they give each other their word on what they have seen
//! ([`Node::words`]), so that each knows what it may forget ([`Node::purge`]).
//!
//! # Invariants
//! - `exchange-1` (9): whoever has taken all pages of a run holds what its source had when it began, or
//!   something later, and has let go of what was deleted there.
//!
//! [`Node::next_page`]: crate::Node::next_page
//! [`Node::pull`]: crate::Node::pull
//! [`Node::take`]: crate::Node::take
//! [`Node::words`]: crate::Node::words
//! [`Node::purge`]: crate::Node::purge

mod destination;
mod fingerprints;
mod message;
mod source;
mod status;

pub use fingerprints::Fingerprints;
pub use message::{Item, Pull, Pulled, PulledPage};
pub use status::{AskWords, Word, Words};
