//! The write path: group commit, tickets for submitted writes, backpressure and key locks.
//!
//! Start with [`commit`], which orders all writes.

pub(crate) mod commit;
pub(crate) mod key_locks;
pub(crate) mod throttle;
pub(crate) mod ticket;
