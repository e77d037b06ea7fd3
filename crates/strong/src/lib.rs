//! Strong namespaces: shards that Raft groups replicate, and transactions across them.
