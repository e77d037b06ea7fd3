//! Administrative operations: checkpoints, verification, offline repair, clock reset and
//! statistics.

pub(crate) mod checkpoint;
pub(crate) mod collect_stats;
mod heal;
pub(crate) mod repair;
pub(crate) mod reset_clock;
pub(crate) mod verify;
