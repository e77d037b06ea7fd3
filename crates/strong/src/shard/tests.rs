//! Tests of a shard, on a real engine and without Raft.
