//! The steps with which a standby takes over from its source, as a state machine without I/O.
//!
//! A *switch* must move the writes from one namespace to another without losing one, although the two may be in
//! different clusters, and although the command that runs it can die or run twice. Each namespace has a *role* and a
//! *term*, and each change of the role is a compare-and-set of the term. The two roles are the only record of a
//! switch, so any command can continue it.
//!
//! | Step | Source | Standby |
//! |---|---|---|
//! | Take a new term of the standby, and catch up | primary | standby |
//! | Stop the source, and fence it | stopped | standby |
//! | Apply the rest of the feed | stopped | standby |
//! | Demote the source | standby | standby |
//! | Promote the standby | standby | primary |
//!
//! A change of mode replaces the last two steps with one commit, which gives the standby the name of the source.
//! A stopped source becomes a primary again by itself. That ends its term, so a slow command cannot demote it.
//!
//! [`Switch`] returns each [`Action`], and its caller performs it. The command line and the simulator are the callers.
//!
//! # Invariants
//! - `switch-1`: the source and the standby are never both primaries, unless the goal is [`Goal::Force`]. A command
//!   promotes the standby only if the standby has kept one term from before the demotion of the source. Two commands
//!   in opposite directions each end the term that the other one needs.
//! - `switch-2`: the source is demoted or replaced only in a stopped term that was fenced and then drained. Two
//!   namespaces that follow each other are therefore equal, and either can be promoted. The exception is a namespace
//!   that has started from an older disk. It has the position that belongs to its data, and a switch keeps that one.
//! - `switch-3`: no write of a feeder lands after the promotion, unless the goal is [`Goal::Force`]. Each earlier
//!   term of the standby is fenced, and a drain leaves no write in doubt.

mod machine;
mod steps;
#[cfg(test)]
mod tests;

pub use machine::Switch;
pub use steps::{Action, Goal, Outcome, Refusal, Reply, Role, Side, Term};
