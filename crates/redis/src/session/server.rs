//! The commands that describe the server: `INFO`, `CONFIG GET` and `TIME`.
//!
//! Every node presents itself as a standalone Redis primary, because it serves every key.

use bytes::Bytes;
use ringwood_env::UnixMillis;

use super::{help, subcommand_error};
use crate::command::Glob;
use crate::command::args::Keyword;
use crate::resp::{ErrorReply, Reply};

/// The release of Redis whose commands and replies Ringwood follows.
pub(super) const REDIS_VERSION: &str = "7.2.0";

/// The figures of one node's Redis listener. Totals count from the start of the node.
#[derive(Clone, Debug, Default)]
pub struct ServerFacts {
    /// The id of the process.
    pub process_id: u32,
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
    /// The maximum size of a value, in bytes.
    pub value_len_max: usize,
}

/// The number of keys in a numbered database.
#[derive(Clone, Debug)]
pub struct DatabaseSize {
    /// The number of the database.
    pub number: i32,
    /// The name of its namespace.
    pub namespace: String,
    /// The number of keys.
    pub keys: i64,
}

/// Returns whether `INFO` with the arguments `sections` needs the sizes of the databases.
#[must_use]
pub fn info_lists_databases(sections: &[Bytes]) -> bool {
    is_selected("keyspace", sections)
}

/// Returns the reply to `INFO` with the arguments `sections`.
#[must_use]
pub fn info(sections: &[Bytes], facts: &ServerFacts, databases: &[DatabaseSize]) -> Reply {
    let server = format!(
        "redis_version:{REDIS_VERSION}\nringwood_version:{}\nredis_mode:standalone\narch_bits:{}\n\
         process_id:{}\nuptime_in_seconds:{}\nuptime_in_days:{}\n",
        env!("CARGO_PKG_VERSION"),
        usize::BITS,
        facts.process_id,
        facts.uptime_seconds,
        facts.uptime_seconds / 86_400,
    );
    let clients = format!(
        "connected_clients:{}\nblocked_clients:{}\n",
        facts.clients, facts.blocked_clients
    );
    let stats = format!(
        "total_connections_received:{}\ntotal_commands_processed:{}\nrejected_connections:{}\n\
         evicted_keys:0\n",
        facts.connections, facts.commands, facts.refused_connections
    );
    let line = |size: &DatabaseSize| {
        let (number, keys, namespace) = (size.number, size.keys, &size.namespace);
        format!("db{number}:keys={keys},namespace={namespace}\n")
    };
    let keyspace: String = databases.iter().map(line).collect();
    let all = [
        ("Server", &*server),
        ("Clients", &clients),
        ("Memory", "maxmemory:0\nmaxmemory_policy:noeviction\n"),
        ("Persistence", "loading:0\nasync_loading:0\n"),
        ("Stats", &stats),
        ("Replication", "role:master\nconnected_slaves:0\n"),
        ("Cluster", "cluster_enabled:0\n"),
        ("Keyspace", &keyspace),
    ];
    let selected = all.iter().filter(|(title, _)| is_selected(title, sections));
    let texts: Vec<_> = (selected.map(|(title, lines)| format!("# {title}\n{lines}"))).collect();
    Reply::Text(texts.join("\n").replace('\n', "\r\n"))
}

fn is_selected(title: &str, sections: &[Bytes]) -> bool {
    let names = [title, "default", "all", "everything"];
    let selects =
        |section: &Bytes| (names.iter()).any(|name| section.eq_ignore_ascii_case(name.as_bytes()));
    sections.is_empty() || sections.iter().any(selects)
}

/// Runs `CONFIG`. `args` starts with the subcommand.
pub(super) fn config(args: &[Bytes], facts: &ServerFacts) -> Result<Reply, ErrorReply> {
    const SUBCOMMANDS: &[&str] = &["get", "help"];
    match (&*Keyword::new(&args[0]), &args[1..]) {
        (b"get", patterns @ [_, ..]) => settings(patterns, facts),
        (b"help", []) => Ok(help("config", SUBCOMMANDS)),
        (b"set" | b"rewrite" | b"resetstat", _) => Err(ErrorReply::constant(
            "ERR Ringwood supports only CONFIG GET; change settings in the node's configuration",
        )),
        _ => Err(subcommand_error("config", &args[0], SUBCOMMANDS)),
    }
}

/// Returns the settings of Redis that match `patterns`, with the values that are closest to
/// Ringwood's behaviour.
fn settings(patterns: &[Bytes], facts: &ServerFacts) -> Result<Reply, ErrorReply> {
    let value_len_max = facts.value_len_max.to_string();
    let settings = [
        ("appendfsync", "always"),
        ("appendonly", "yes"),
        ("cluster-enabled", "no"),
        ("databases", "16"),
        ("maxmemory", "0"),
        ("maxmemory-policy", "noeviction"),
        ("notify-keyspace-events", ""),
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
