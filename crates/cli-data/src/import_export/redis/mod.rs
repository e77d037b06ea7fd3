//! The transfers of the data of Redis: its RDB files, its append-only files and its replication stream.
//!
//! `redis_connection` speaks the Redis protocol to the source, and to the port of a node.

mod aof_import;
mod rdb_export;
mod rdb_import;
mod redis_connection;
mod redis_import;

pub(super) use aof_import::ImportAof;
pub(super) use rdb_export::ExportRdb;
pub(super) use rdb_import::ImportRdb;
pub(super) use redis_import::ImportRedis;
pub use redis_import::end_redis_import;
