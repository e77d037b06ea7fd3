//! What nodes agree on and how, as plain state machines: no I/O, no clock, no threads.
//!
//! How to read it: [`time`] is what a deadline is counted in; [`consensus`] is a small Raft, on which
//! the metadata of a cluster will stand; [`topology`] is that metadata, and [`replicas`] what it says of
//! one partition; [`membership`] is how each node finds out how all others are; [`causality`]
//! says which writes replace which; [`coordinator`] is a client's request, over the replicas of its
//! partition. Replicas that missed something get it by [`handoff`] of what others kept for them, or by [`transfer`].
//!
//! Every machine is a struct with three methods: `handle(now, input)`, then `poll_effect()` until it
//! gives nothing more, and `next_deadline()`. Time, randomness (a seed) and ids come in; completions
//! come back as inputs. That the world stays out is held by the compiler: the crate has no `std`, so
//! there is nothing here to ask for a time, a socket or a map in random order.
#![no_std]

extern crate alloc;

pub mod causality;
pub mod handoff;
pub mod quorum;
pub mod raft;
mod random;
pub mod replicas;
pub mod streaming;
pub mod swim;
pub mod time;
pub mod topology;

pub use time::Time;

/// Former name of [`raft`].
#[deprecated(note = "use `raft`")]
pub mod consensus {
    pub use crate::raft::*;
}

/// Former name of [`quorum`].
#[deprecated(note = "use `quorum`")]
pub mod coordinator {
    pub use crate::quorum::*;
}

/// Former name of [`swim`].
#[deprecated(note = "use `swim`")]
pub mod membership {
    pub use crate::swim::*;
}

/// Former name of [`streaming`].
#[deprecated(note = "use `streaming`")]
pub mod transfer {
    pub use crate::streaming::*;
}
