//! Raft consensus (Ongaro and Ousterhout, 2014), with PreVote, CheckQuorum, learners, joint
//! consensus, snapshots, leadership transfer and ReadIndex.
//!
//! A [`RaftNode`] is one member of a group. The caller drives it with the [`Input`]s and
//! [`Effect`]s defined in [`interface`]. Internally, `node` is the state machine, `log` holds the
//! entries, `config` tracks voters and learners, and `encode` defines the wire format.
//!
//! The caller provides networking and log storage, and retries proposals. A rejected proposal was
//! never appended. To retry a proposal whose outcome is unknown, the caller must include an id in
//! the command and deduplicate by it.
//!
//! By default the log and the snapshot are held in memory, which suits the small metadata group. A
//! group with much data or traffic uses [`RaftNode::stage`], [`Tuning::commit_delay`],
//! [`Tuning::prompt_heartbeats`] and [`Tuning::log_on_disk`]. A caller lets an idle group rest by
//! stopping the clock that it passes to the node.
//!
//! # Order
//! 1. A [`Persist`] is one atomic batch. Batches become durable in the order they are emitted, and
//!    [`Input::Persisted`] covers all batches up to its number.
//! 2. A message that depends on durable state (a vote request, a vote or an append response) is
//!    carried in [`Persist::then_send`]. A prompt response to a heartbeat names only durable entries.
//! 3. No message of a term is sent before that term is durable.
//! 4. A leader's own log entries and a candidate's own vote count only after [`Input::Persisted`].
//! 5. [`Effect::Apply`] contains only entries that are committed *and* locally durable. The caller
//!    writes the state and the applied index in one batch.
//!
//! # Invariants
//! - `raft-1`: a term has at most one leader.
//! - `raft-2`: the entry committed at an index is the same on all members and never changes.
//! - `raft-3`: a leader commits by counting replicas only for entries of its own term. Earlier
//!   entries are committed indirectly.
//! - `raft-4`: a configuration change affects one voter or uses joint consensus. Changes happen one
//!   at a time, and only after the leader has committed an entry in its term. A majority of the new
//!   voters must be responsive and up to date.
//! - `raft-5`: a read observes every entry committed before the read began, without relying on
//!   clocks.
//! - `raft-6`: a proposal is applied at most once. Its reported outcome is correct or "unknown".
//! - `raft-7`: no message causes a panic or truncates committed entries, even if its sender has lost
//!   durable state.

mod config;
mod encode;
mod entry;
mod index;
#[cfg(feature = "plant")]
pub mod injected_bugs;
#[cfg(not(feature = "plant"))]
mod injected_bugs;
pub mod interface;
mod log;
mod message;
mod node;

pub use config::{Change, MemberId, Members};
pub use entry::{Entry, Payload, Snapshot};
pub use index::{Index, Term};
pub use interface::{
    DamagedLog, Effect, Follower, HardState, Input, Outcome, Persist, ProposalId, Role, Status,
    Stored, Tuning,
};
pub use message::{Body, Message, ReadId, Round};
pub use node::RaftNode;
