//! The `import` and `export` commands, for directory trees, newline-delimited JSON (NDJSON), CSV and
//! the data of Redis: its RDB files, its append-only files and its replication stream. A running etcd
//! can be imported too, and `mirror` copies from one namespace to another.
//!
//! A transfer survives server restarts by retrying unacknowledged requests. Retries are safe
//! because they write the same value to the same key. With a journal, a transfer also resumes after
//! its own process was interrupted.
//!
//! `tree_*`, `rdb_*`, `aof_import`, `redis_import`, `etcd_import`, `ndjson` and `csv` implement the formats.
//! The last two only convert
//! records, and leave the transfer to `import` and `export`. `window` sends the records of an import,
//! `value_field` interprets the value of a JSON item, and `collections` transfers hashes, sets, lists
//! and sorted sets, and `large` transfers large values. The formats share `journal` (resume
//! state), `workers` (a thread pool), `pages` (a scan with retries) and `summary` (progress and
//! totals). `put_item` and `values` encode and decode values. `remote` serves the connections to other systems.
//! `loss` names the data that a transfer cannot copy. An export writes to an `output`, and `leases` converts
//! its leases to expiry times.

mod aof_import;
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
mod mirror;
mod ndjson;
mod ndjson_import;
mod output;
mod pages;
mod policy;
mod put_item;
mod rdb_export;
mod rdb_import;
mod redis_connection;
mod redis_import;
mod remote;
mod summary;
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

pub use self::mirror::Mirror;

/// Import a directory tree, NDJSON, CSV, or the data of Redis or etcd.
#[derive(Subcommand, Debug)]
#[allow(missing_docs, reason = "a doc comment would change `--help`")]
pub enum Import {
    Tree(tree_import::ImportTree),
    Ndjson(ndjson_import::ImportNdjson),
    Csv(csv::ImportCsv),
    Rdb(rdb_import::ImportRdb),
    Aof(aof_import::ImportAof),
    Redis(redis_import::ImportRedis),
    Etcd(etcd_import::ImportEtcd),
}

/// Export keys as a directory tree, NDJSON, CSV or RDB.
#[derive(Subcommand, Debug)]
#[allow(missing_docs, reason = "a doc comment would change `--help`")]
pub enum Export {
    Tree(tree_export::ExportTree),
    Ndjson(ndjson::ExportNdjson),
    Csv(csv::ExportCsv),
    Rdb(rdb_export::ExportRdb),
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
