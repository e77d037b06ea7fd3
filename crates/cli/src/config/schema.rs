//! The keys of the configuration file and their defaults.
//!
//! The doc comment of each field is also its description in `docs/reference/configuration.md`.

use std::path::PathBuf;

use clap::ValueEnum;
use ringwood_api::json::object;
use ringwood_cli_core::units::{ByteRate, Bytes, Names, OptionalText, Span};
use ringwood_service::audit::{AuditConfig, Level, OnFailure};
use ringwood_service::tls::NodeName;
use ringwood_service::trace::TraceConfig;
use serde::{Deserialize, Serialize};

/// The contents of a configuration file, before validation.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Raw {
    /// Directory that holds the node's data. Only one server can use it at a time.
    pub(super) data_dir: PathBuf,
    /// Mode of the namespace `default` in a new store or cluster: `eventual` or `strong`. An existing
    /// store keeps its mode, and a node that joins takes the mode of its cluster.
    pub(super) default_mode: DefaultMode,
    /// File with the master key that encrypts the data directory, and below it any earlier keys. A
    /// plain directory is encrypted in place. The node follows changes of the file.
    pub(super) encryption_key_file: OptionalText,
    /// File with the key that encrypts backups, and below it the keys of earlier backups. All nodes
    /// need the same keys. The node reads the file for each backup job.
    pub(super) backup_key_file: OptionalText,
    /// Address (`host:port`) of the HTTP API. An address beyond loopback requires
    /// `http.token_file` or `insecure`.
    pub(super) listen: String,
    /// Address (`host:port`) for clients of the Redis protocol, such as `127.0.0.1:6379`. Without
    /// it, that listener is off. An address beyond loopback requires `http.token_file` or `insecure`.
    pub(super) resp_listen: OptionalText,
    /// Address (`host:port`) for clients of etcd's protocol, such as `127.0.0.1:2379`. Without it,
    /// that listener is off. An address beyond loopback requires `http.token_file` or `insecure`.
    pub(super) etcd_listen: OptionalText,
    /// Address (`host:port`) of this node in etcd's member list, if it differs from `etcd_listen`.
    pub(super) etcd_advertise: OptionalText,
    /// Allows the client and peer ports to listen beyond loopback without authentication. The node
    /// logs a warning at every start.
    pub(super) insecure: bool,
    /// Networks or addresses from which clients may connect, such as `192.0.2.0/24`. A list or a
    /// comma-separated string. Without it, all addresses may connect.
    pub(super) allow_from: Names,
    /// How long requests in flight may continue after a shutdown signal.
    pub(super) grace: Span,
    /// Number of threads that serve clients and other nodes. With 0, there is one for each core that the
    /// process may use. Disk reads, the log and compactions have further threads.
    pub(super) threads: usize,
    #[serde(deserialize_with = "object")]
    pub(super) cluster: RawCluster,
    #[serde(deserialize_with = "object")]
    pub(super) http: RawHttp,
    #[serde(deserialize_with = "object")]
    pub(super) resp: RawResp,
    #[serde(deserialize_with = "object")]
    pub(super) tls: RawTls,
    #[serde(deserialize_with = "object")]
    pub(super) storage: RawStorage,
    #[serde(deserialize_with = "object")]
    pub(super) limits: RawLimits,
    #[serde(deserialize_with = "object")]
    pub(super) log: RawLog,
    #[serde(deserialize_with = "object")]
    pub(super) audit: RawAudit,
    #[serde(deserialize_with = "object")]
    pub(super) tracing: RawTracing,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct RawCluster {
    /// Address for connections from other nodes, such as `127.0.0.1:7410`. With it, the node is a
    /// cluster member: it joins through `cluster.join`. An empty node without that setting waits for
    /// another node, unless `ringwood init` has prepared its directory.
    pub(super) peer_listen: OptionalText,
    /// Address (`host:port`) at which other nodes reach this one, if it differs from
    /// `cluster.peer_listen`. Required when listening on all addresses (`0.0.0.0`), except with
    /// `cluster.bootstrap_expect`, where it is derived from `cluster.join`.
    pub(super) peer_advertise: OptionalText,
    /// Networks or addresses from which the peer port accepts connections. Include every node. Without
    /// it, all addresses may connect.
    pub(super) peer_allow_from: Names,
    /// Peer addresses of existing members, as a list or a comma-separated string. A member does not
    /// join again; it only uses these addresses to find peers that have moved.
    pub(super) join: Names,
    /// Number of empty nodes that must reach each other through `cluster.join` before they create a
    /// cluster together. Give all nodes the same value. With 0, a node with `cluster.join` only joins
    /// an existing cluster.
    pub(super) bootstrap_expect: u32,
    /// Number of partitions of a new cluster or standalone node, a power of two. It cannot be
    /// changed later. With 0, the node takes the number of its data directory or of the cluster that
    /// it joins, and otherwise creates 256.
    pub(super) partitions: u32,
    /// How long adjacent range shards must be empty before they merge. 0 disables merges. Give all
    /// nodes the same value.
    pub(super) merge_after: Span,
    /// Hold each upgrade until `ringwood cluster upgrade finish`, so that it can be rolled back. This also
    /// applies to a standalone node. Release 0.16.0 refuses this key in a file, and ignores its
    /// environment variable.
    pub(super) hold_upgrade: bool,
    /// Whether a member that cannot open its store, or whose own records are damaged, sets the store
    /// aside and is rebuilt by the other nodes.
    pub(super) auto_rebuild: bool,
    /// Name of the node: up to 63 lower-case letters, digits, `.`, `_` and `-`, starting with a
    /// letter or a digit. The default is derived from the host name if
    /// `cluster.bootstrap_expect` is set, and otherwise from the node's id.
    pub(super) name: OptionalText,
    /// Failure domain of the node, such as a rack or a building. At most 255 bytes.
    pub(super) zone: OptionalText,
    /// Region of the node, such as a data centre: up to 63 lower-case letters, digits, `.`, `_` and
    /// `-`. In a cluster without regions, the first member that restarts with a region names the
    /// region of all members. A node cannot change its region.
    pub(super) region: OptionalText,
    /// Role of the node: `data`, or `coordinator` for a node that serves clients and stores no
    /// partitions. A coordinator must join an existing cluster. The role cannot be changed later.
    pub(super) role: Role,
    /// Share of the data that the node stores, relative to other nodes. A coordinator ignores it.
    pub(super) weight: u32,
    /// File with the secret that all nodes of the cluster share, at least 16 bytes long. A
    /// `cluster.peer_listen` beyond loopback requires it, mutual TLS or `insecure`. A line
    /// `# also accept` starts a further secret. The node reloads the file when it changes.
    pub(super) peer_secret_file: OptionalText,
    /// PEM file with this node's certificate for mutual TLS between nodes, followed by its
    /// intermediate CAs. The node reloads its TLS files when they change.
    pub(super) peer_tls_cert: OptionalText,
    /// PEM file with the private key of `cluster.peer_tls_cert`.
    pub(super) peer_tls_key: OptionalText,
    /// PEM file with the CAs that issue the certificates of nodes.
    pub(super) peer_tls_ca: OptionalText,
    /// DNS name that the certificates of all nodes list, and no other certificate of those CAs. It
    /// is never resolved.
    pub(super) peer_tls_name: String,
    /// With `cluster.peer_tls_cert`: `required`, or `optional` to also talk to nodes without TLS
    /// while a cluster moves to it.
    pub(super) peer_tls_mode: TlsMode,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct RawHttp {
    /// Host names that clients may use, on any port. IP addresses and `localhost` need no entry.
    /// A list or a comma-separated string.
    pub(super) allowed_hosts: Names,
    /// Default style of HTTP responses: `native`, or `classic` with numeric versions.
    pub(super) api_style: ApiStyle,
    /// Networks or addresses of proxies whose `X-Forwarded-For` header names the client, for
    /// `allow_from` and the audit log.
    pub(super) trusted_proxies: Names,
    /// File of bearer tokens, one per line. Clients of all protocols must send one of them. The
    /// server reloads the file when it changes.
    pub(super) token_file: OptionalText,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct RawTls {
    /// PEM file with the certificate of the client ports, followed by its intermediate CAs. The
    /// server reloads this file and the key when they change.
    pub(super) cert: OptionalText,
    /// PEM file with the private key of `tls.cert`.
    pub(super) key: OptionalText,
    /// With `tls.cert`: `required`, or `optional` to also accept plain text while clients move to
    /// TLS.
    pub(super) mode: TlsMode,
    /// PEM file with the CAs that issue client certificates. Needs `tls.cert` and `http.token_file`.
    pub(super) client_ca: OptionalText,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct RawStorage {
    /// Total memory of the storage engine: memtables, block cache, open tables and compactions.
    /// The cache leaves a sixth of it, up to 512 MiB, to the rest of the process.
    /// The default is at most 3/8 of the cgroup memory limit.
    pub(super) memory_budget: Bytes,
    /// Size at which a memtable is flushed, at most half of `storage.memory_budget`. The
    /// write-ahead log can grow to four times this size. 0 means an eighth of the budget, from
    /// 256 KiB to 256 MiB.
    pub(super) memtable_len: Bytes,
    /// Number of threads for flushes and compactions. The default rises to half of the cores (or of
    /// `threads`), but to at most 16, and one for each 128 MiB of `storage.memory_budget`.
    pub(super) background_threads: usize,
    /// Combined write rate of flushes and compactions, such as `20MiB/s`. 0 means no limit.
    pub(super) background_rate: ByteRate,
    /// Time in which all stored data is checked for damage once. 0 turns the check off.
    pub(super) check_interval: Span,
    /// The eventual namespaces that get a key index, which makes short scans cheaper: `auto` for those
    /// that have 16 MiB on the node or are scanned often, `always` or `never`.
    pub(super) key_index: ringwood_node::KeyIndexMode,
    /// Whether requests read the disk through `io_uring` if the system allows it. Otherwise they use threads.
    pub(super) io_uring: bool,
    /// Whether reads of tables, large values and the change feed bypass the page cache. Use it if the data is
    /// far larger than the machine's memory, and give most of that memory to `memory_budget`.
    pub(super) direct_reads: bool,
    /// Rate at which files are rewritten when a directory is encrypted in place or gets a new data
    /// key. 0 means no limit.
    pub(super) encryption_rewrite_rate: ByteRate,
    /// Size of a data block before compression. Applies to new files.
    pub(super) block_len: Bytes,
    /// Compression of all levels except the lowest: `none`, `lz4`, or `zstd:1` to `zstd:19`.
    /// Applies to new files.
    pub(super) compression: String,
    /// Compression of the lowest level, which holds most data. Takes the same values as
    /// `storage.compression`. Applies to new files.
    pub(super) bottom_compression: String,
    /// Filter bits per key. 10 bits give about 1 % false positives. The small upper levels get 6 more. Applies to new files.
    pub(super) filter_bits_per_key: u8,
    /// Target size of an SSTable. Applies to new files.
    pub(super) table_len: Bytes,
    /// Values of at least this size are stored in value logs, apart from their keys. This roughly
    /// halves the bytes written and slows down range scans (decision 35). 0 disables it. Applies to
    /// new files.
    pub(super) separate_values_from: Bytes,
    /// Percentage of the store that overwritten or deleted values in value logs may occupy before
    /// they are garbage collected.
    pub(super) value_garbage_percent: u8,
    /// Largest size of a write-ahead log segment, a multiple of 4 KiB. Segments start at 256 KiB
    /// and grow with the write rate. A batch, or a value with its key, must fit in half a segment.
    pub(super) log_segment_len: Bytes,
    /// Maximum number of open SSTables and value logs. The default rises to half of the hard limit on
    /// open files, as far as `limits.connections` leaves room.
    pub(super) open_tables_max: usize,
    /// Largest forward jump of the machine's clock that the store follows, beyond the time that has
    /// passed since it last trusted the clock.
    pub(super) clock_leap_max: Span,
    /// How long the chunks of a replaced or deleted large value are kept, so that running downloads
    /// can finish. An upload is discarded once its node has been unreachable for the same time.
    pub(super) chunk_reclaim_delay: Span,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct RawLimits {
    /// Maximum size of a value that is stored in one piece, and of any value in JSON, a batch or a
    /// Redis collection. It is clamped to half of `storage.log_segment_len` minus 4 KiB.
    pub(super) value_len: Bytes,
    /// Maximum size of a large value, which is streamed and stored in chunks. If `value_len` is set
    /// and this key is not, it equals `value_len`, so that no larger value is accepted.
    pub(super) object_len: Bytes,
    /// Maximum size of the body of a batch request. A Redis command may always have this size.
    pub(super) batch_len: Bytes,
    /// Maximum number of items in a batch.
    pub(super) batch_items: usize,
    /// Maximum number of items in one page of a scan.
    pub(super) page_items: usize,
    /// Maximum number of namespaces. Existing namespaces above the limit are kept.
    pub(super) namespaces: usize,
    /// Maximum number of client connections, over all protocols. The default for `dev` is 1200.
    pub(super) connections: usize,
    /// Maximum number of requests in flight.
    pub(super) requests: usize,
    /// Memory for request bodies, over all connections. A body is charged as it arrives. The
    /// default is at most 1/7 of the cgroup memory limit.
    pub(super) body_bytes: Bytes,
    /// Memory for responses that have not been sent yet, over all connections. A quarter is
    /// reserved for responses of up to 16 KiB. The default is at most 1/7 of the cgroup memory
    /// limit.
    pub(super) answer_bytes: Bytes,
    /// Memory for one run of a Redis script or function that this node accepts. 0 turns scripts off.
    pub(super) script_bytes: Bytes,
    /// Memory for the data that running Redis commands have read. A command that reads up to 4 MiB
    /// needs none. The default is at most 1/4 of the cgroup memory limit.
    pub(super) command_bytes: Bytes,
    /// Memory for the buffers of HTTP/2 connections, at 64 KiB each. A further connection is closed
    /// after one idle second. The default is at most 1/8 of the cgroup memory limit.
    pub(super) http2_bytes: Bytes,
    /// Time from receiving a complete request to its response. In a cluster, a read that takes more
    /// than 20 s may miss a delete made in the meantime.
    pub(super) request_timeout: Span,
    /// Time after which an idle HTTP connection is closed. An idle Redis connection stays open, unless
    /// it still has to authenticate.
    pub(super) idle_timeout: Span,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct RawLog {
    /// Log filter in `tracing` syntax, such as `warn` or `info,ringwood_lsm=debug`. Targets that
    /// it does not cover log at `warn`. The default for `dev` is `warn`.
    pub(super) filter: String,
    /// Log format: `text`, or `json` for one object per line.
    pub(super) format: LogFormat,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct RawResp {
    /// Address (`host:port`) that `SENTINEL` and `CLUSTER` announce for this node, if it differs from
    /// `resp_listen`.
    pub(super) advertise: OptionalText,
    /// Address (`host:port`) of a listener that is only a Redis sentinel, such as `127.0.0.1:26379`. It
    /// sends clients to `resp_listen`.
    pub(super) sentinel_listen: OptionalText,
    /// Address that is announced for `resp.sentinel_listen`. By default it has the host of `resp.advertise`.
    pub(super) sentinel_advertise: OptionalText,
    /// Address (`host:port`) of a listener for Redis clients in cluster mode, on which each node has a
    /// share of the slots. It needs `resp_listen`.
    pub(super) cluster_listen: OptionalText,
    /// Address that is announced for `resp.cluster_listen`. By default it has the host of `resp.advertise`.
    pub(super) cluster_advertise: OptionalText,
    /// Names under which Sentinel lists the primary and announces its changes.
    pub(super) sentinel_names: Names,
    /// Presents `resp_listen` itself as a Redis Cluster. Libraries that detect the mode then lose numbered
    /// databases and commands across slots.
    pub(super) cluster_mode: bool,
    /// With `resp.cluster_mode`, divides the slots among all nodes. A client that sends `SCAN` or `DBSIZE` to every
    /// primary then sees each key once per node.
    pub(super) spread_slots: bool,
    /// During an outage, replies with `LOADING`. A node without a quorum also closes its Redis
    /// connections and may fail `/readyz`. If off, the node only replies with `TRYAGAIN`.
    pub(super) shed_clients: bool,
    /// How far the invalidations of `CLIENT TRACKING` may fall behind, before clients must drop
    /// their whole caches. Raise it if a round trip to a shard's leader takes over 150 ms.
    pub(super) tracking_lag: Span,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct RawTracing {
    /// Duration from which a data request enters the slow log. 0 logs all of them.
    pub(super) slow_threshold: Span,
    /// Number of requests that the slow log keeps. 0 disables it.
    pub(super) slow_log_entries: usize,
    /// URL of an OTLP/HTTP collector, such as `http://localhost:4318`. Without it, the `OTEL_*` variables apply.
    pub(super) otlp_endpoint: OptionalText,
    /// Exports one in this many requests that have no `traceparent`. 0 exports none of them.
    pub(super) sample_one_in: u32,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct RawAudit {
    /// File that gets one JSON line for each operation. Without it, nothing is audited.
    pub(super) log: OptionalText,
    /// Operations to log: `all`, `writes` (with administration) or `admin`. Denied requests are
    /// always logged.
    pub(super) level: Level,
    /// Response to an audit log that is unwritable or too slow: `drop` serves requests and counts
    /// their lines, and `refuse` fails them with `AUDIT_LOG_UNAVAILABLE`.
    pub(super) on_failure: OnFailure,
    /// Size at which the audit log is rotated. 0 disables rotation.
    pub(super) rotate_size: Bytes,
    /// Number of rotated audit files to keep. 0 keeps all of them.
    pub(super) keep_files: usize,
}

/// The mode of the namespace `default` in a new store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum DefaultMode {
    /// Any replica accepts writes, and the last write wins.
    Eventual,
    /// Adds conditional writes, transactions, watches and locks.
    Strong,
}

impl From<DefaultMode> for ringwood_node::Mode {
    fn from(mode: DefaultMode) -> Self {
        match mode {
            DefaultMode::Eventual => Self::Eventual,
            DefaultMode::Strong => Self::Strong,
        }
    }
}

/// The role of a cluster member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Role {
    /// Stores partitions and serves clients.
    Data,
    /// Serves clients and stores no partitions.
    Coordinator,
}

/// The default style of HTTP responses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ApiStyle {
    /// Versions are text.
    #[default]
    Native,
    /// Versions are numbers.
    Classic,
}

impl From<ApiStyle> for ringwood_server::ApiStyle {
    fn from(style: ApiStyle) -> Self {
        match style {
            ApiStyle::Native => Self::Native,
            ApiStyle::Classic => Self::Classic,
        }
    }
}

/// Whether a port with a certificate also accepts plain text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum TlsMode {
    /// Only TLS is accepted.
    #[default]
    Required,
    /// Plain text is accepted too.
    Optional,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LogFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

impl Default for Raw {
    fn default() -> Self {
        Self {
            data_dir: "ringwood-data".into(),
            default_mode: DefaultMode::Eventual,
            encryption_key_file: OptionalText::default(),
            backup_key_file: OptionalText::default(),
            listen: "127.0.0.1:7400".into(),
            resp_listen: OptionalText::default(),
            etcd_listen: OptionalText::default(),
            etcd_advertise: OptionalText::default(),
            insecure: false,
            allow_from: Names::default(),
            grace: Span(10_000),
            threads: 0,
            cluster: RawCluster::default(),
            http: RawHttp::default(),
            resp: RawResp::default(),
            tls: RawTls::default(),
            storage: RawStorage::default(),
            limits: RawLimits::default(),
            log: RawLog::default(),
            audit: RawAudit::default(),
            tracing: RawTracing::default(),
        }
    }
}

impl Default for RawCluster {
    fn default() -> Self {
        Self {
            peer_listen: OptionalText::default(),
            peer_advertise: OptionalText::default(),
            peer_allow_from: Names::default(),
            join: Names::default(),
            bootstrap_expect: 0,
            partitions: 0,
            merge_after: Span(600_000),
            hold_upgrade: false,
            auto_rebuild: true,
            name: OptionalText::default(),
            zone: OptionalText::default(),
            region: OptionalText::default(),
            role: Role::Data,
            weight: 100,
            peer_secret_file: OptionalText::default(),
            peer_tls_cert: OptionalText::default(),
            peer_tls_key: OptionalText::default(),
            peer_tls_ca: OptionalText::default(),
            peer_tls_name: NodeName::DEFAULT.into(),
            peer_tls_mode: TlsMode::default(),
        }
    }
}

impl Default for RawStorage {
    fn default() -> Self {
        Self {
            memory_budget: Bytes(512 << 20),
            memtable_len: Bytes(0),
            background_threads: 2,
            background_rate: ByteRate(0),
            key_index: ringwood_node::KeyIndexMode::Auto,
            io_uring: true,
            direct_reads: false,
            check_interval: Span(7 * 86_400_000),
            encryption_rewrite_rate: ByteRate(64 << 20),
            block_len: Bytes(4 << 10),
            compression: "lz4".into(),
            bottom_compression: "lz4".into(),
            filter_bits_per_key: 10,
            table_len: Bytes(64 << 20),
            separate_values_from: Bytes(4 << 10),
            value_garbage_percent: 20,
            log_segment_len: Bytes(64 << 20),
            open_tables_max: 4096,
            clock_leap_max: Span(3_600_000),
            chunk_reclaim_delay: Span(60_000),
        }
    }
}

impl Default for RawLimits {
    fn default() -> Self {
        Self {
            value_len: Bytes(1 << 20),
            object_len: Bytes(5 << 30),
            batch_len: Bytes(8 << 20),
            batch_items: 10_000,
            page_items: 10_000,
            namespaces: 1024,
            connections: 24_000,
            requests: 5120,
            body_bytes: Bytes(160 << 20),
            answer_bytes: Bytes(160 << 20),
            script_bytes: Bytes(64 << 20),
            command_bytes: Bytes(1 << 30),
            http2_bytes: Bytes(2 << 30),
            request_timeout: Span(10_000),
            idle_timeout: Span(300_000),
        }
    }
}

impl Default for RawResp {
    fn default() -> Self {
        let defaults = ringwood_server::RespOptions::default();
        Self {
            advertise: OptionalText::default(),
            sentinel_listen: OptionalText::default(),
            sentinel_advertise: OptionalText::default(),
            cluster_listen: OptionalText::default(),
            cluster_advertise: OptionalText::default(),
            sentinel_names: Names(defaults.sentinel_names),
            cluster_mode: defaults.cluster_mode,
            spread_slots: defaults.spread_slots,
            shed_clients: defaults.shed_clients,
            tracking_lag: Span(750),
        }
    }
}

impl Default for RawTracing {
    fn default() -> Self {
        let defaults = TraceConfig::default();
        Self {
            slow_threshold: Span(100),
            slow_log_entries: defaults.slow_log_len,
            otlp_endpoint: OptionalText::default(),
            sample_one_in: defaults.sample_one_in,
        }
    }
}

impl Default for RawAudit {
    fn default() -> Self {
        Self {
            log: OptionalText::default(),
            level: Level::default(),
            on_failure: OnFailure::default(),
            rotate_size: Bytes(AuditConfig::ROTATE_SIZE),
            keep_files: AuditConfig::KEEP_FILES,
        }
    }
}

impl Default for RawLog {
    fn default() -> Self {
        Self {
            filter: "info".into(),
            format: LogFormat::Text,
        }
    }
}
