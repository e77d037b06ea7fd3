//! Long tests that run the real binary as one or more processes, under faults and load.

pub(crate) mod attack_test;
pub(crate) mod browser_test;
pub(crate) mod drill;
mod encryption;
pub(crate) mod full_disk_test;
pub(crate) mod idle_test;
pub(crate) mod kill_test;
pub(crate) mod large_test;
pub(crate) mod memory_test;
pub(crate) mod mount;
pub(crate) mod partition_test;
pub(crate) mod region_test;
pub(crate) mod ring_test;
pub(crate) mod shard_test;
pub(crate) mod start_test;
