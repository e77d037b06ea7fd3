//! Tools that work on the data directory of a stopped node: forcing a new cluster, marking a copy
//! as up to date, resetting the clock, and decoding stored keys.

pub(crate) mod force_new_cluster;
pub(crate) mod reset_clock;
pub(crate) mod user_key;
