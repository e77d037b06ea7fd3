//! Configuration: flag over environment (`RINGWOOD_…`) over file over default.
//!
//! `raw` is what people write, `keys` how its keys are spelled, `sources` where it is taken from; [`Loaded`] knows where each value
//! came from, and [`Loaded::check`] makes of it, once, what the node and the server take. An unknown key
//! is an error with a suggestion (`mistake`), and `numbers` says what each number may be.

mod keys;
mod mistake;
mod numbers;
mod raw;
mod sources;

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::Result;
use clap::Subcommand;
use figment::value::Value;
use ringwood_lsm::{self as lsm, Compression};
use ringwood_node::{NodeConfig, OpenError};
use ringwood_server::{BindError, MemberConfig, PeerSecret, Server, ServerConfig};
use serde::Serialize;
use tracing_subscriber::EnvFilter;

use crate::outcome::Outcome;
use crate::output::{self, Format};
use crate::token_file;

use keys::{ENVIRONMENT, flatten, origin_of, variable};
pub(crate) use mistake::ConfigError;
use numbers::numbers;
pub(crate) use raw::LogFormat;
pub(crate) use sources::{Loaded, Sources};

/// Connections of `dev`.
const DEV_CONNECTIONS: usize = 1000;

/// Look at the configuration.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Print every key with its value.
    Show {
        #[command(flatten)]
        sources: Sources,

        /// Say where each value came from.
        #[arg(long)]
        origin: bool,
    },
}

/// A configuration that was checked.
#[derive(Debug)]
pub(crate) struct Config {
    pub(crate) node: NodeConfig,
    pub(crate) server: ServerConfig,
    /// None: the node is alone.
    pub(crate) member: Option<MemberConfig>,
    /// Where the server's tokens stand.
    pub(crate) token_file: Option<PathBuf>,
    /// Files with secrets that everybody on this machine can read.
    pub(crate) open_secrets: Vec<PathBuf>,
    pub(crate) log_filter: String,
    pub(crate) log_format: LogFormat,
}

/// One key, for people.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Setting {
    key: String,
    value: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    origin: Option<String>,
}

impl Loaded {
    /// What suits one person at one machine, where nothing else was said: few connections, which any
    /// machine allows, and a log of what matters.
    pub(crate) fn prefer_modest(&mut self) {
        if self.origin("log.filter") == "default" {
            self.raw.log.filter = "warn".into();
        }
        if self.origin("limits.connections") == "default" {
            self.raw.limits.connections = DEV_CONNECTIONS;
        }
    }

    /// Refuses addresses that other machines reach: for them there is `serve`.
    ///
    /// # Errors
    /// [`ConfigError::BadValue`].
    pub(crate) fn stay_on_loopback(&self) -> Result<(), ConfigError> {
        let peers = self.raw.cluster.peer_listen.0.as_deref();
        let peers = peers.and_then(|text| text.parse::<SocketAddr>().ok());
        for (key, address) in [
            ("listen", Some(self.raw.listen)),
            ("cluster.peer_listen", peers),
        ] {
            if address.is_some_and(|address| !address.ip().is_loopback()) {
                let why = "`dev` is for this machine alone, and takes loopback addresses only (127.0.0.1, [::1]); \
                           `ringwood serve` listens beyond them";
                return Err(self.wrong(key, why.into()));
            }
        }
        Ok(())
    }

    fn wrong(&self, key: &str, why: String) -> ConfigError {
        ConfigError::BadValue {
            key: key.to_owned(),
            origin: self.origin(key),
            why,
        }
    }

    fn origin(&self, key: &str) -> String {
        match self.figment.find_metadata(key).map(origin_of) {
            Some(origin) if origin == ENVIRONMENT => format!("environment {}", variable(key)),
            Some(origin) => origin,
            None => "default".into(),
        }
    }

    /// Every key with its value, and where that came from.
    pub(crate) fn settings(&self, with_origin: bool) -> Vec<Setting> {
        let effective = Value::serialize(&self.raw).expect("our own shapes serialize");
        let mut settings = Vec::new();
        flatten("", &effective, &mut |key, value| {
            let value = match value {
                Value::String(_, text) => text.clone(),
                Value::Bool(_, is_so) => is_so.to_string(),
                other => other.to_num().map_or_else(
                    || format!("{other:?}"),
                    |number| {
                        number
                            .to_u128()
                            .map_or_else(|| format!("{number:?}"), |number| number.to_string())
                    },
                ),
            };
            let origin = with_origin.then(|| self.origin(key));
            settings.push(Setting {
                key: key.to_owned(),
                value,
                origin,
            });
        });
        settings
    }

    /// Makes what the node and the server take, and has them check it: whatever passes here is not refused
    /// by them later.
    ///
    /// # Errors
    /// [`ConfigError::BadValue`].
    pub(crate) fn check(&self) -> Result<Config, ConfigError> {
        let config = self.convert()?;
        let wrong = |key: &str, why: String| self.wrong(key, why);
        match config.node.validate() {
            Ok(()) => {}
            Err(
                OpenError::InvalidOption { option, why }
                | OpenError::Engine(lsm::Error::InvalidOption { option, why }),
            ) => return Err(wrong(key_of(option), why.to_owned())),
            Err(other) => return Err(wrong("storage", other.to_string())),
        }
        let greatest = config.node.value_len_greatest();
        if config.node.value_len_max > greatest {
            let why = format!(
                "must be at most {greatest} bytes: with its key it takes half a log segment at most, and \
                 storage.log_segment_len is {}",
                self.raw.storage.log_segment_len
            );
            return Err(wrong("limits.value_len", why));
        }
        match Server::check(&config.server) {
            Ok(()) => {}
            Err(error @ BindError::OpenPort(_)) => {
                return Err(wrong("listen", error.to_string()));
            }
            Err(error @ BindError::NothingAllowed(name)) => {
                return Err(wrong(&format!("limits.{name}"), error.to_string()));
            }
            Err(error) => return Err(wrong("http.allowed_hosts", error.to_string())),
        }
        if let Some(Err(error)) = config.member.as_ref().map(MemberConfig::check) {
            return Err(wrong("cluster.peer_listen", error.to_string()));
        }
        if let Some(number) = numbers(&self.raw).iter().find(|one| !one.is_possible()) {
            return Err(wrong(number.key, format!("must be {number}")));
        }
        EnvFilter::try_new(&config.log_filter).map_err(|error| {
            wrong(
                "log.filter",
                format!("{error}; write warn, or info,ringwood_lsm=debug"),
            )
        })?;
        Ok(config)
    }

    fn convert(&self) -> Result<Config, ConfigError> {
        let compression = |key: &str, text: &str| {
            parse_compression(text).ok_or_else(|| ConfigError::BadValue {
                key: key.to_owned(),
                origin: self.origin(key),
                why: format!("{text:?} is no compression; write none, lz4, or zstd:1 to zstd:19"),
            })
        };
        let storage = &self.raw.storage;
        let data_compression = compression("storage.compression", &storage.compression)?;
        let bottom = compression("storage.bottom_compression", &storage.bottom_compression)?;
        let mut node = NodeConfig::new(self.raw.data_dir.clone());
        node.engine.memory_budget = storage.memory_budget.len();
        node.engine.threads = storage.background_threads;
        node.engine.background_rate = Some(storage.background_rate.0).filter(|rate| *rate > 0);
        node.engine.log_segment_len = storage.log_segment_len.0;
        node.engine.open_tables_max = storage.open_tables_max;
        node.engine.clock_leap_max = storage.clock_leap_max.into();
        node.data.block_len = storage.block_len.len();
        node.data.compression = data_compression;
        node.data.bottom_compression = bottom;
        node.data.filter_bits_per_key = storage.filter_bits_per_key;
        node.data.table_len = storage.table_len.0;
        node.data.value_log =
            (storage.separate_values_from.0 > 0).then(|| ringwood_lsm::ValueLogOptions {
                value_len_min: storage.separate_values_from.len(),
                garbage_percent: storage.value_garbage_percent,
            });
        let limits = &self.raw.limits;
        node.value_len_max = limits.value_len.len();
        node.batch_items_max = limits.batch_items;
        node.page_entries_max = limits.page_items;
        node.namespaces_max = limits.namespaces;
        let token_file = self.raw.http.token_file.0.as_ref().map(PathBuf::from);
        let tokens = token_file.as_deref().map(token_file::read).transpose();
        let mut server = ServerConfig {
            listen: self.raw.listen,
            tokens: tokens.map_err(|why| self.wrong("http.token_file", why))?,
            insecure: self.raw.insecure,
            allowed_hosts: self.raw.http.allowed_hosts.0.clone(),
            grace: self.raw.grace.into(),
            ..ServerConfig::default()
        };
        server.limits.value_len = limits.value_len.len();
        server.limits.batch_len = limits.batch_len.len();
        server.limits.connections = limits.connections;
        server.limits.requests = limits.requests;
        server.limits.body_bytes = limits.body_bytes.len();
        server.limits.answer_bytes = limits.answer_bytes.len();
        server.limits.request_timeout = limits.request_timeout.into();
        server.limits.idle_timeout = limits.idle_timeout.into();
        Ok(Config {
            node,
            server,
            member: self.member()?,
            open_secrets: self.open_secrets(),
            token_file,
            log_filter: self.raw.log.filter.clone(),
            log_format: self.raw.log.format,
        })
    }
}

impl Loaded {
    fn open_secrets(&self) -> Vec<PathBuf> {
        let files = [
            &self.raw.http.token_file,
            &self.raw.cluster.peer_secret_file,
        ];
        let files = files.into_iter().filter_map(|file| file.0.as_ref());
        files
            .map(PathBuf::from)
            .filter(|file| token_file::is_open_to_all(file))
            .collect()
    }

    /// How the node is to be a member of a cluster; without an address for other nodes it is none.
    fn member(&self) -> Result<Option<MemberConfig>, ConfigError> {
        let cluster = &self.raw.cluster;
        let wrong = |key: &str, why: String| self.wrong(key, why);
        let Some(listen) = &cluster.peer_listen.0 else {
            if cluster.join.0.is_empty() {
                return Ok(None);
            }
            let why = "a node that joins others must be reached by them: give cluster.peer_listen (--peer-listen), \
                       such as 127.0.0.1:7410";
            return Err(wrong("cluster.join", why.into()));
        };
        let listen = listen.parse().map_err(|_| {
            let why = format!("{listen:?} is no address; write one such as 127.0.0.1:7410");
            wrong("cluster.peer_listen", why)
        })?;
        let secret = cluster.peer_secret_file.0.as_ref().map(|path| {
            let secret = std::fs::read(path).map_err(|error| format!("{path}: {error}"))?;
            PeerSecret::new(secret.trim_ascii()).map_err(|error| format!("{path}: {error}"))
        });
        Ok(Some(MemberConfig {
            listen,
            advertise: cluster.peer_advertise.0.clone(),
            join: cluster.join.0.clone(),
            name: cluster.name.0.clone(),
            zone: cluster.zone.or_empty(),
            weight: cluster.weight,
            secret: secret
                .transpose()
                .map_err(|why| wrong("cluster.peer_secret_file", why))?,
            insecure: self.raw.insecure,
        }))
    }
}

/// The key that sets an option of the node or the engine.
fn key_of(option: &str) -> &str {
    match option {
        "value_len_max" => "limits.value_len",
        "batch_items_max" => "limits.batch_items",
        "page_entries_max" => "limits.page_items",
        "namespaces_max" => "limits.namespaces",
        "block_len" => "storage.block_len",
        "compression" => "storage.compression",
        "filter_bits_per_key" => "storage.filter_bits_per_key",
        "garbage_percent" => "storage.value_garbage_percent",
        "table_len" => "storage.table_len",
        "log_segment_len" => "storage.log_segment_len",
        "memory_budget" | "memtable_len" => "storage.memory_budget",
        "open_tables_max" => "storage.open_tables_max",
        "clock_leap_max" => "storage.clock_leap_max",
        "background_rate" => "storage.background_rate",
        other => other,
    }
}

fn parse_compression(text: &str) -> Option<Compression> {
    match text {
        "none" => Some(Compression::None),
        "lz4" => Some(Compression::Lz4),
        _ => {
            let level = text.strip_prefix("zstd:")?.parse().ok()?;
            (1..=19)
                .contains(&level)
                .then_some(Compression::Zstd(level))
        }
    }
}

impl Command {
    /// Prints the configuration.
    ///
    /// # Errors
    /// [`ConfigError`], or when stdout cannot be written.
    pub(crate) fn run(self, format: Format) -> Result<Outcome> {
        let Self::Show { sources, origin } = self;
        let loaded = sources.load()?;
        loaded.check()?;
        let settings = loaded.settings(origin);
        output::show(format, &settings, |settings| {
            let row = |setting: &Setting| {
                let mut row = vec![setting.key.clone(), setting.value.clone()];
                row.extend(setting.origin.clone());
                row
            };
            settings.iter().map(row).collect()
        })?;
        Ok(Outcome::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::units::{ByteRate, Bytes, Span};

    fn set(settings: &[&str]) -> Result<Loaded, ConfigError> {
        let set = settings.iter().map(|one| (*one).to_owned()).collect();
        Sources {
            set,
            ..Sources::default()
        }
        .load()
    }

    #[test]
    fn defaults_are_what_the_node_and_the_server_have_by_themselves() {
        let config = set(&[]).unwrap().check().unwrap();
        let (mut node, server) = (NodeConfig::new("ringwood-data"), ServerConfig::default());
        node.on_rest = config.node.on_rest; // a function has no equal
        assert_eq!(format!("{:?}", config.node), format!("{node:?}"));
        assert_eq!(format!("{:?}", config.server), format!("{server:?}"));
    }

    #[test]
    fn hosts_are_given_as_a_list_as_text_or_one_by_one() {
        let hosts = |sources: Sources| {
            sources
                .load()
                .unwrap()
                .check()
                .unwrap()
                .server
                .allowed_hosts
        };
        let both = ["a.example".to_owned(), "b.example".to_owned()];
        let flags = Sources {
            allowed_host: both.to_vec(),
            ..Sources::default()
        };
        assert_eq!(hosts(flags), both);
        for text in ["a.example, b.example", r#"["a.example", "b.example"]"#] {
            let setting = format!("http.allowed_hosts={text}");
            let config = set(&[&setting]).unwrap().check().unwrap();
            assert_eq!(config.server.allowed_hosts, both, "{text}");
        }
        let none = set(&["http.allowed_hosts=none"]).unwrap().check().unwrap();
        assert!(none.server.allowed_hosts.is_empty());
    }

    #[test]
    fn unknown_keys_are_refused_with_a_suggestion() {
        for (wrong, right) in [
            ("storage.memroy_budget=1", "storage.memory_budget"),
            ("memory_budget=1", "storage.memory_budget"),
            ("lisen=1", "listen"),
        ] {
            let error = set(&[wrong]).unwrap_err().to_string();
            assert!(error.contains("flag --set"), "{error}");
            assert!(
                error.contains(&format!("did you mean {right:?}?")),
                "{error}"
            );
        }
        let error = set(&["zebra=1"]).unwrap_err().to_string();
        assert!(error.contains("config show"), "{error}");
    }

    #[test]
    fn values_that_do_not_fit_name_their_key() {
        for bad in [
            "storage.memory_budget=lots",
            "listen=here",
            "limits.connections=-1",
            "log.format=xml",
            "http=[none]",
            "log=[info, json]",
        ] {
            let key = bad.split('=').next().unwrap();
            let error = set(&[bad]).unwrap_err().to_string();
            assert!(error.starts_with(key), "{error}");
        }
        for bad in [
            "storage.compression=zip",
            "storage.bottom_compression=zstd:40",
        ] {
            let error = set(&[bad]).unwrap().check().unwrap_err().to_string();
            assert!(error.contains("is no compression"), "{error}");
        }
        assert!(matches!(set(&["x"]), Err(ConfigError::NoSetting(_))));
    }

    #[test]
    fn what_the_node_and_the_server_refuse_is_refused_beforehand_by_its_key() {
        for bad in [
            "storage.memory_budget=64KiB",
            "storage.log_segment_len=5000",
            "storage.open_tables_max=1",
            "storage.clock_leap_max=10ms",
            "storage.block_len=1MiB",
            "storage.table_len=1KiB",
            "storage.filter_bits_per_key=33",
            "limits.value_len=1GiB",
            "limits.value_len=16MiB",
            "limits.connections=0",
            "limits.requests=0",
            "limits.batch_len=0",
            "limits.body_bytes=0",
            "limits.answer_bytes=0",
            "limits.batch_items=0",
            "limits.page_items=0",
            "limits.namespaces=0",
            "listen=0.0.0.0:7400",
            "http.allowed_hosts=a.example:80",
            "log.filter=ringwood=loud",
        ] {
            let key = bad.split('=').next().unwrap();
            let error = set(&[bad]).unwrap().check().unwrap_err().to_string();
            assert!(
                error.starts_with(&format!("{key} in flag --set:")),
                "{error}"
            );
        }
    }

    #[test]
    fn every_number_has_its_limits_and_they_are_told() {
        let loaded = set(&[]).unwrap();
        let effective = Value::serialize(&loaded.raw).unwrap();
        let mut all = Vec::new();
        flatten("", &effective, &mut |key, value| {
            let is_number = match value {
                Value::String(_, text) => {
                    text.parse::<Bytes>().is_ok()
                        || text.parse::<ByteRate>().is_ok()
                        || text.parse::<Span>().is_ok()
                }
                other => other.to_num().is_some(),
            };
            if is_number {
                all.push(key.to_owned());
            }
        });
        let mut limited: Vec<_> = numbers(&loaded.raw).iter().map(|one| one.key).collect();
        all.sort_unstable();
        limited.sort_unstable();
        assert_eq!(all, limited);
        for (bad, told) in [
            ("grace=3d", "0ms to 1d"),
            ("cluster.weight=0", "1 to 1000000"),
            ("storage.background_threads=0", "1 to 256"),
            ("storage.background_rate=1B/s", "0, or 64KiB/s to 1TiB/s"),
            ("storage.table_len=2GiB", "4KiB to 1GiB"),
            ("limits.batch_len=1", "4KiB to 1GiB"),
            ("limits.answer_bytes=1", "64KiB to 4GiB"),
            ("limits.body_bytes=1", "64KiB to 4GiB"),
            ("limits.request_timeout=0", "100ms to 1d"),
            ("limits.idle_timeout=0", "1s to 1d"),
            ("limits.value_len=0", "1B to 16776933B"),
            ("limits.page_items=100000000000", "1 to 1000000"),
        ] {
            let (key, _) = bad.split_once('=').unwrap();
            let error = set(&[bad]).unwrap().check().unwrap_err().to_string();
            assert_eq!(error, format!("{key} in flag --set: must be {told}"));
        }
    }

    #[test]
    fn the_longest_value_can_be_stored_and_is_told() {
        for (segment, longest) in [("64MiB", 16_776_933), ("4MiB", 2_093_056), ("16KiB", 4096)] {
            let segment = format!("storage.log_segment_len={segment}");
            let with = |len: u64| {
                set(&[&segment, &format!("limits.value_len={len}")])
                    .unwrap()
                    .check()
            };
            with(longest).unwrap();
            let error = with(longest + 1).unwrap_err().to_string();
            assert!(
                error.starts_with("limits.value_len in flag --set:"),
                "{error}"
            );
            assert!(
                error.contains(&format!("at most {longest} bytes")),
                "{error}"
            );
        }
        let error = set(&["storage.log_segment_len=1MiB"])
            .unwrap()
            .check()
            .unwrap_err();
        assert!(
            error
                .to_string()
                .contains("storage.log_segment_len is 1MiB"),
            "{error}"
        );
    }

    #[test]
    fn the_reference_has_every_key_with_its_default() {
        let page = include_str!("../../../docs/configuration.md");
        let loaded = set(&[]).unwrap();
        let numbers = numbers(&loaded.raw);
        for Setting { key, value, .. } in loaded.settings(false) {
            let number = numbers.iter().find(|number| number.key == key);
            let possible = number.map_or_else(String::new, |number| format!(" {number}"));
            let row = format!("| `{key}` | `{value}` |{possible} |");
            assert!(page.contains(&row), "configuration.md lacks: {row}");
        }
        let known = keys::keys();
        for line in page.lines().filter(|line| line.starts_with("| `")) {
            let key = line.split('`').nth(1).unwrap();
            assert!(
                known.iter().any(|known| known == key),
                "configuration.md has {key}"
            );
        }
    }
}
