//! The `import` and `export` commands, for directory trees, newline-delimited JSON (NDJSON), CSV and
//! the data of Redis: its RDB files, its append-only files and its replication stream. A running etcd
//! can be imported too, and `mirror` copies from one namespace to another.
//!
//! A transfer survives server restarts by retrying unacknowledged requests. Retries are safe
//! because they write the same value to the same key. With a journal, a transfer also resumes after
//! its own process was interrupted.
//!
//! The formats are in `tree_import`, `tree_export`, `ndjson`, `ndjson_import`, `csv`, `redis` and `etcd_import`.
//! NDJSON and CSV only convert records, and leave the transfer to `import` and `export`.
//!
//! The formats share these modules:
//! - `journal` has the state for resuming, and `summary` the progress and the totals.
//! - `loss` names the data that a transfer cannot copy.
//! - `window` sends the records of an import, and `workers` is a thread pool.
//! - `pages` scans with retries, `leases` converts leases to expiry times, and `output` writes a file.
//! - `collections` transfers hashes, sets, lists and sorted sets, and `large` transfers large values.
//! - `put_item`, `values` and `value_field` encode and decode values.
//! - `remote` serves the connections to other systems, and `term` keeps other clients from a destination.

mod collections;
mod csv;
mod etcd_import;
mod export;
mod import;
mod journal;
mod kind;
mod large;
mod leases;
mod loss;
pub(crate) mod mirror;
mod ndjson;
mod ndjson_import;
mod output;
mod pages;
mod put_item;
mod redis;
mod remote;
mod summary;
pub mod term;
mod tree_export;
mod tree_import;
pub(super) mod value_field;
mod values;
mod window;
mod workers;

use anyhow::Result;
use clap::Subcommand;
use ringwood_cli_core::client::Client;
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::privacy;
use ringwood_cli_core::ui::output::Format;

pub use self::mirror::{Mirror, switch};
pub use self::redis::end_redis_import;

/// Import a directory tree, NDJSON, CSV, or the data of Redis or etcd.
#[derive(Subcommand, Debug)]
#[allow(missing_docs, reason = "a doc comment would change `--help`")]
pub enum Import {
    Tree(tree_import::ImportTree),
    Ndjson(ndjson_import::ImportNdjson),
    Csv(csv::ImportCsv),
    Rdb(redis::ImportRdb),
    Aof(redis::ImportAof),
    Redis(redis::ImportRedis),
    Etcd(etcd_import::ImportEtcd),
}

/// Export keys as a directory tree, NDJSON, CSV or RDB.
#[derive(Subcommand, Debug)]
#[allow(missing_docs, reason = "a doc comment would change `--help`")]
pub enum Export {
    Tree(tree_export::ExportTree),
    Ndjson(ndjson::ExportNdjson),
    Csv(csv::ExportCsv),
    Rdb(redis::ExportRdb),
}

impl Import {
    /// Runs the import to completion.
    ///
    /// # Errors
    /// If the server stays unavailable or rejects the whole import. The journal records all
    /// acknowledged writes.
    pub fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        privacy::limit_new_files_to_user();
        match self {
            Self::Tree(tree) => tree.run(client, format),
            Self::Ndjson(ndjson) => ndjson.run(client, format),
            Self::Csv(csv) => csv.run(client, format),
            Self::Rdb(rdb) => rdb.run(client, format),
            Self::Aof(aof) => aof.run(client, format),
            Self::Redis(redis) => redis.run(client, format),
            Self::Etcd(etcd) => etcd.run(client, format),
        }
    }
}

impl Export {
    /// Runs the export to completion.
    ///
    /// # Errors
    /// If the server stays unavailable or the output cannot be written.
    pub fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        privacy::limit_new_files_to_user();
        match self {
            Self::Tree(tree) => tree.run(client, format),
            Self::Ndjson(ndjson) => ndjson.run(client, format),
            Self::Csv(csv) => csv.run(client, format),
            Self::Rdb(rdb) => rdb.run(client, format),
        }
    }
}
