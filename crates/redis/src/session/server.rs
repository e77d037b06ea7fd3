//! The commands that describe the server: `CONFIG GET`, `REPLCONF`, `ROLE`, `TIME` and `WAIT`.
//!
//! Every node presents itself as a Redis primary, because it serves every key.

use bytes::Bytes;
use ringwood_env::UnixMillis;

use super::{help, subcommand_error};
use crate::command::Glob;
use crate::command::args::{self, Keyword};
use crate::resp::{ErrorReply, Reply};

/// The release of Redis whose commands and replies Ringwood follows.
pub(super) const REDIS_VERSION: &str = "7.2.0";

pub(super) const NO_REPLICAS: ErrorReply = ErrorReply::constant(
    "ERR Ringwood cannot feed a replica; for a snapshot, use --rdb of redis-cli 6.2 or later",
);

/// The figures of one node's Redis listener. Totals count from the start of the node.
#[derive(Clone, Debug, Default)]
pub struct ServerFacts {
    /// The id of the process.
    pub process_id: u32,
    /// Differs between nodes, and between the starts of one node.
    pub run_id: u128,
    /// The port of the listener.
    pub port: u16,
    /// The CPU time in user mode and in the kernel, in microseconds.
    pub cpu_us: [u64; 2],
    /// The resident memory of the process.
    pub resident_bytes: u64,
    /// The highest resident memory so far.
    pub peak_resident_bytes: u64,
    /// The storage quota of the selected database in bytes, or 0 if it has none.
    pub quota: u64,
    /// Whether the selected database evicts keys at its quota.
    pub evicts: bool,
    /// Whether it evicts only keys with a TTL.
    pub evicts_volatile: bool,
    /// The number of followers that have every acknowledged write of the selected database.
    pub confirmed_replicas: usize,
    /// The total of keys that this node has evicted.
    pub evicted_keys: u64,
    /// The limit on open connections.
    pub clients_max: usize,
    /// The time since the node started, in seconds.
    pub uptime_seconds: u64,
    /// The number of open connections.
    pub clients: usize,
    /// The number of connections that wait in a blocking command.
    pub blocked_clients: usize,
    /// The total of accepted connections.
    pub connections: u64,
    /// The total of connections that were refused at the connection limit.
    pub refused_connections: u64,
    /// The total of commands.
    pub commands: u64,
    /// The totals of the commands that have been called. Only `INFO` needs them.
    pub command_stats: Vec<CommandStats>,
    /// The total of reads that have found data.
    pub hits: u64,
    /// The total of reads that have found none.
    pub misses: u64,
    /// The total of keys that have expired in the shards that this node has led.
    pub expired_keys: u64,
    /// Whether the node presents itself as a node of a Redis Cluster.
    pub is_cluster: bool,
    /// The number of connections with a subscription.
    pub pubsub_clients: usize,
    /// The number of channels with a subscriber.
    pub pubsub_channels: usize,
    /// The number of patterns with a subscriber.
    pub pubsub_patterns: usize,
    /// The setting `notify-keyspace-events` of the selected database.
    pub keyspace_events: String,
    /// The maximum size of a value, in bytes.
    pub value_len_max: usize,
}

/// The totals of one command.
#[derive(Clone, Debug)]
pub struct CommandStats {
    /// The name of the command.
    pub name: &'static str,
    /// The number of calls.
    pub calls: u64,
    /// Their total duration, in nanoseconds.
    pub nanos: u64,
    /// The number of calls that have returned an error.
    pub failures: u64,
}

impl ServerFacts {
    /// Returns the closest value of `maxmemory-policy`.
    pub(super) const fn eviction_policy(&self) -> &'static str {
        if self.evicts && self.evicts_volatile {
            "volatile-lru"
        } else if self.evicts {
            "allkeys-lru"
        } else {
            "noeviction"
        }
    }
}

/// Returns the mode that `HELLO` and `INFO` report.
pub(super) const fn mode(is_cluster: bool) -> &'static str {
    if is_cluster { "cluster" } else { "standalone" }
}

/// Runs `REPLCONF`.
pub(super) fn replica_options(
    args: &[Bytes],
    wants_only_snapshot: &mut bool,
) -> Result<Reply, ErrorReply> {
    let mut options = args::Options(args);
    while let Some(name) = options.keyword() {
        match (&*name, options.value()?) {
            (b"rdb-only", value) => *wants_only_snapshot = value == "1",
            (b"capa" | b"version", _) => {}
            _ => return Err(NO_REPLICAS),
        }
    }
    Ok(Reply::OK)
}

/// Returns the reply to `ROLE`: a primary without replicas.
pub(super) fn role() -> Reply {
    Reply::Array(vec![
        Reply::bulk("master"),
        Reply::Integer(0),
        Reply::Array(Vec::new()),
    ])
}

/// Runs `WAIT`. A write is replicated before it is acknowledged, so there is nothing to wait for.
pub(super) fn wait(
    args: &[Bytes],
    now: UnixMillis,
    facts: &ServerFacts,
) -> Result<Reply, ErrorReply> {
    args::integer(&args[0])?;
    Err(ErrorReply::constant(match args::integer(&args[1]) {
        Err(_) => "ERR timeout is not an integer or out of range",
        Ok(..0) => "ERR timeout is negative",
        Ok(timeout) if timeout.checked_add_unsigned(now).is_none() => "ERR timeout is out of range",
        Ok(_) => return Ok(Reply::count(facts.confirmed_replicas)),
    }))
}

/// Runs `CONFIG`. `args` starts with the subcommand.
pub(super) fn config(args: &[Bytes], facts: &ServerFacts) -> Result<Reply, ErrorReply> {
    const SUBCOMMANDS: &[&str] = &["get", "help"];
    match (&*Keyword::new(&args[0]), &args[1..]) {
        (b"get", patterns @ [_, ..]) => settings(patterns, facts),
        (b"help", []) => Ok(help("config", SUBCOMMANDS)),
        (b"set" | b"rewrite" | b"resetstat", _) => Err(ErrorReply::constant(
            "ERR Ringwood supports only CONFIG GET and CONFIG SET notify-keyspace-events; change \
             other settings in the node's configuration",
        )),
        _ => Err(subcommand_error("config", &args[0], SUBCOMMANDS)),
    }
}

/// Returns the settings of Redis that match `patterns`, with the values that are closest to
/// Ringwood's behaviour.
fn settings(patterns: &[Bytes], facts: &ServerFacts) -> Result<Reply, ErrorReply> {
    let value_len_max = facts.value_len_max.to_string();
    let (clients_max, quota) = (facts.clients_max.to_string(), facts.quota.to_string());
    let settings = [
        ("appendfsync", "always"),
        ("appendonly", "yes"),
        (
            "cluster-enabled",
            if facts.is_cluster { "yes" } else { "no" },
        ),
        ("databases", "16"),
        ("maxclients", &clients_max),
        ("maxmemory", &quota),
        ("maxmemory-policy", facts.eviction_policy()),
        ("notify-keyspace-events", &facts.keyspace_events),
        ("proto-max-bulk-len", &value_len_max),
        ("replica-read-only", "yes"),
        ("save", ""),
        ("slave-read-only", "yes"),
        ("timeout", "0"),
    ];
    let mut settings = settings.map(|setting| (setting, false));
    for pattern in patterns {
        let glob = Glob::new(&pattern.to_ascii_lowercase())?;
        for ((name, _), is_wanted) in &mut settings {
            *is_wanted |= glob.matches(name.as_bytes());
        }
    }
    let wanted = settings.into_iter().filter(|(_, is_wanted)| *is_wanted);
    let pairs = wanted.map(|((name, value), _)| (Reply::bulk(name), Reply::bulk(value.to_owned())));
    Ok(Reply::Map(pairs.collect()))
}

/// Returns the reply to `TIME`: seconds and microseconds.
pub(super) fn time(now: UnixMillis) -> Reply {
    let parts = [now / 1000, now % 1000 * 1000];
    (parts.iter().map(|part| Reply::bulk(part.to_string()))).collect()
}
