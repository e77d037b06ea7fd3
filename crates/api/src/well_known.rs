//! Names and numbers that have a fixed meaning in requests and responses.

/// The namespace of a request that names none.
pub const DEFAULT_NAMESPACE: &str = "default";

/// The namespace of an etcd client whose credential has no scope.
pub const ETCD_NAMESPACE: &str = "etcd";

/// The built-in namespace that stores Redis scripts and functions.
pub const SCRIPTS_NAMESPACE: &str = "redis-scripts";

/// The rate that stands for no limit: the largest integer that every JSON parser reads exactly.
pub const UNLIMITED_RATE: u64 = (1 << 53) - 1;

/// The longest time to live of a lease, in seconds: one year.
pub const LEASE_SECONDS_MAX: u32 = 365 * 24 * 60 * 60;
