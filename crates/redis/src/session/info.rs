//! The reply to `INFO`. A field of Redis that Ringwood does not measure is left out.

use bytes::Bytes;

use super::client::ClientInfo;
use super::server::{CommandStats, REDIS_VERSION, ServerFacts, mode};
use crate::resp::Reply;

/// Every write is logged, and no snapshot or rewrite ever runs.
const PERSISTENCE: &str = "loading:0\nasync_loading:0\nrdb_changes_since_last_save:0\n\
                           rdb_bgsave_in_progress:0\naof_enabled:1\naof_rewrite_in_progress:0\n";

/// The name that the Prometheus exporter gives its connection. Its older releases ignore a line of
/// `INFO keyspace` that has a field which is not a number.
const EXPORTER: &str = "redis_exporter";

/// The only section that is not among the default ones.
const COMMANDS: &str = "Commandstats";

/// The number of keys in a numbered database.
#[derive(Clone, Debug)]
pub struct DatabaseSize {
    /// The number of the database.
    pub number: i32,
    /// The name of its namespace.
    pub namespace: String,
    /// The number of keys.
    pub keys: i64,
    /// The estimated number of keys that expire.
    pub expiring: u64,
    /// Their estimated mean time to live, in milliseconds.
    pub mean_ttl_ms: u64,
}

/// Returns whether `INFO` with the arguments `sections` needs the sizes of the databases.
#[must_use]
pub fn info_lists_databases(sections: &[Bytes]) -> bool {
    is_selected("keyspace", sections)
}

/// Returns the reply to `INFO` with the arguments `sections`.
#[must_use]
pub fn info(
    client: &ClientInfo,
    sections: &[Bytes],
    facts: &ServerFacts,
    databases: &[DatabaseSize],
) -> Reply {
    let clients = format!(
        "connected_clients:{}\nblocked_clients:{}\nmaxclients:{}\npubsub_clients:{}\n",
        facts.clients, facts.blocked_clients, facts.clients_max, facts.pubsub_clients
    );
    let (channels, patterns) = (facts.pubsub_channels, facts.pubsub_patterns);
    let stats = format!(
        "pubsub_channels:{channels}\npubsub_patterns:{patterns}\n\
         total_connections_received:{}\ntotal_commands_processed:{}\nrejected_connections:{}\n\
         evicted_keys:{}\nexpired_keys:{}\nkeyspace_hits:{}\nkeyspace_misses:{}\n",
        facts.connections,
        facts.commands,
        facts.refused_connections,
        facts.evicted_keys,
        facts.expired_keys,
        facts.hits,
        facts.misses
    );
    let [user, system] = facts.cpu_us.map(|time| time as f64 / 1e6);
    let cpu = format!("used_cpu_sys:{system:.6}\nused_cpu_user:{user:.6}\n");
    let mut keyspace = String::new();
    for DatabaseSize {
        number,
        namespace,
        keys,
        expiring,
        mean_ttl_ms,
    } in databases
    {
        keyspace += &format!("db{number}:keys={keys},expires={expiring},avg_ttl={mean_ttl_ms}");
        if client.name != EXPORTER {
            keyspace += &format!(",namespace={namespace}");
        }
        keyspace.push('\n');
    }
    let (server, memory) = (server(facts), memory(facts));
    let commands = String::from_iter(facts.command_stats.iter().map(command_line));
    let cluster = format!("cluster_enabled:{}\n", u8::from(facts.is_cluster));
    let all = [
        ("Server", &*server),
        ("Clients", &clients),
        ("Memory", &memory),
        ("Persistence", PERSISTENCE),
        ("Stats", &stats),
        (
            "Replication",
            "role:master\nconnected_slaves:0\nmaster_repl_offset:0\n",
        ),
        ("CPU", &cpu),
        (COMMANDS, &commands),
        ("Cluster", &cluster),
        ("Keyspace", &keyspace),
    ];
    let selected = all.iter().filter(|(title, _)| is_selected(title, sections));
    let texts: Vec<_> = (selected.map(|(title, lines)| format!("# {title}\n{lines}"))).collect();
    Reply::Text(texts.join("\n").replace('\n', "\r\n"))
}

fn server(facts: &ServerFacts) -> String {
    format!(
        "redis_version:{REDIS_VERSION}\nringwood_version:{}\nredis_mode:{}\nos:{}\n\
         arch_bits:{}\nprocess_id:{}\nrun_id:{:040x}\ntcp_port:{}\nuptime_in_seconds:{}\n\
         uptime_in_days:{}\n",
        env!("CARGO_PKG_VERSION"),
        mode(facts.is_cluster),
        std::env::consts::OS,
        usize::BITS,
        facts.process_id,
        facts.run_id,
        facts.port,
        facts.uptime_seconds,
        facts.uptime_seconds / 86_400,
    )
}

fn command_line(stats: &CommandStats) -> String {
    let (name, calls, micros) = (stats.name, stats.calls, stats.nanos / 1000);
    format!(
        "cmdstat_{name}:calls={calls},usec={micros},usec_per_call={:.2},rejected_calls=0,\
         failed_calls={}\n",
        micros as f64 / calls as f64,
        stats.failures
    )
}

fn memory(facts: &ServerFacts) -> String {
    let sizes = [
        ("used_memory", facts.resident_bytes),
        ("used_memory_rss", facts.resident_bytes),
        ("used_memory_peak", facts.peak_resident_bytes),
        ("maxmemory", facts.quota),
    ];
    let lines =
        sizes.map(|(name, bytes)| format!("{name}:{bytes}\n{name}_human:{}\n", human(bytes)));
    format!(
        "{}maxmemory_policy:{}\n",
        lines.concat(),
        facts.eviction_policy()
    )
}

fn human(bytes: u64) -> String {
    let units = [
        (1 << 40, 'T'),
        (1 << 30, 'G'),
        (1 << 20, 'M'),
        (1 << 10, 'K'),
    ];
    match units
        .into_iter()
        .find(|&(size, _): &(u64, _)| bytes >= size)
    {
        Some((size, unit)) => format!("{:.2}{unit}", bytes as f64 / size as f64),
        None => format!("{bytes}B"),
    }
}

fn is_selected(title: &str, sections: &[Bytes]) -> bool {
    let is_default = title != COMMANDS;
    let names = &[title, "all", "everything", "default"][..3 + usize::from(is_default)];
    let selects =
        |section: &Bytes| (names.iter()).any(|name| section.eq_ignore_ascii_case(name.as_bytes()));
    (sections.is_empty() && is_default) || sections.iter().any(selects)
}
