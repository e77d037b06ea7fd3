//! Loads the configuration by layering defaults, the file, environment variables and flags. Later
//! layers override earlier ones.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use figment::providers::{Env, Format as _, Serialized, Toml};
use figment::value::{Dict, Map, Value};
use figment::{Figment, Metadata, Profile, Provider};

use super::error::{ConfigError, explain};
use super::keys::{PREFIX, keys};
use super::schema::Raw;
use crate::config::units::Bytes;

/// `RINGWOOD_*` variables that are not configuration keys: client options, the file's own path, and
/// the switch with which the tests regenerate the reference pages.
const NON_KEY_VARIABLES: &[&str] = &[
    "url",
    "namespace",
    "output",
    "quiet",
    "config",
    "token_file",
    "update_docs",
];

/// The flags that select and override the server configuration.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct Sources {
    /// Path of the TOML configuration file.
    #[arg(long, env = "RINGWOOD_CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,

    /// Data directory of the node.
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,

    /// Address of the HTTP API. Port 0 selects a free port.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) listen: Option<SocketAddr>,

    /// Host name or address that clients may use, besides loopback and localhost. Can be repeated.
    #[arg(long, value_name = "HOST")]
    pub(crate) allowed_host: Vec<String>,

    /// File of bearer tokens, one per line. Clients must send one of them. Required to listen
    /// beyond loopback.
    #[arg(long, value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,

    /// Allow listening beyond loopback without authentication. Anyone who can connect has full
    /// access.
    #[arg(long)]
    pub(crate) insecure: bool,

    /// Total memory that the storage engine may use, such as 2GiB.
    #[arg(long, value_name = "SIZE")]
    pub(crate) memory_budget: Option<Bytes>,

    #[command(flatten)]
    pub(crate) cluster: ClusterFlags,

    /// Set any configuration key, as in `--set limits.value_len=4MiB`. Can be repeated.
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) set: Vec<String>,
}

/// The flags for the `cluster` section.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Cluster")]
pub(crate) struct ClusterFlags {
    /// Address for connections from other nodes. With it, the node creates or joins a cluster.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) peer_listen: Option<SocketAddr>,

    /// Address (host:port) at which other nodes reach this one, if it differs from --peer-listen.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) peer_advertise: Option<String>,

    /// Comma-separated peer addresses of existing members, used to join their cluster. A member
    /// does not join again.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) join: Option<String>,

    /// Create a cluster once this many empty nodes with the same --join list reach each other. If
    /// the cluster already exists, the node joins it.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) bootstrap_expect: Option<u32>,

    /// Name of the node.
    #[arg(long, value_name = "NAME")]
    pub(crate) name: Option<String>,

    /// Failure domain of the node, such as a rack or a building.
    #[arg(long, value_name = "ZONE")]
    pub(crate) zone: Option<String>,

    /// Share of the data that the node stores, relative to other nodes. The default is 100.
    #[arg(long, value_name = "WEIGHT")]
    pub(crate) weight: Option<u32>,

    /// File with the secret that all nodes of the cluster share.
    #[arg(long, value_name = "FILE")]
    pub(crate) peer_secret_file: Option<String>,
}

/// A parsed configuration that has not been validated, with the origin of each value.
#[derive(Debug)]
pub(crate) struct Loaded {
    pub(super) raw: Raw,
    pub(super) figment: Figment,
    pub(super) warnings: Vec<String>,
}

/// A figment provider for the value of one flag.
struct Flag {
    name: String,
    key: String,
    value: Value,
}

impl Provider for Flag {
    fn metadata(&self) -> Metadata {
        Metadata::named(self.name.clone())
    }

    fn data(&self) -> figment::error::Result<Map<Profile, Dict>> {
        let nested = figment::util::nest(&self.key, self.value.clone());
        Ok(Profile::Default.collect(nested.into_dict().unwrap_or_default()))
    }
}

impl Sources {
    /// Merges all sources, and clamps the out-of-range values that earlier releases accepted.
    ///
    /// # Errors
    /// If the file is unreadable, a key is unknown, or a value cannot be parsed.
    pub(crate) fn load(&self) -> Result<Loaded, ConfigError> {
        let mut figment = Figment::from(Serialized::defaults(Raw::default()));
        if let Some(path) = &self.config {
            figment = figment.merge(file(path)?);
        }
        figment = figment.merge(environment());
        for flag in self.flags()? {
            figment = figment.merge(flag);
        }
        let mut loaded = Loaded {
            raw: figment.extract().map_err(|error| explain(&error))?,
            figment,
            warnings: Vec::new(),
        };
        loaded.clamp();
        Ok(loaded)
    }

    fn flags(&self) -> Result<Vec<Flag>, ConfigError> {
        let ClusterFlags {
            peer_listen,
            peer_advertise,
            join,
            bootstrap_expect,
            name,
            zone,
            weight,
            peer_secret_file,
        } = self.cluster.clone();
        let text = |text: Option<String>| text.map(Value::from);
        let path = |path: Option<&PathBuf>| text(path.map(|path| path.display().to_string()));
        let given = [
            (
                "cluster.peer_listen",
                text(peer_listen.map(|address| address.to_string())),
            ),
            ("cluster.peer_advertise", text(peer_advertise)),
            ("cluster.join", text(join)),
            (
                "cluster.bootstrap_expect",
                bootstrap_expect.map(Value::from),
            ),
            ("cluster.name", text(name)),
            ("cluster.zone", text(zone)),
            ("cluster.weight", weight.map(Value::from)),
            ("cluster.peer_secret_file", text(peer_secret_file)),
            ("data_dir", path(self.data_dir.as_ref())),
            ("http.token_file", path(self.token_file.as_ref())),
            ("insecure", self.insecure.then(|| Value::from(true))),
            (
                "listen",
                text(self.listen.map(|address| address.to_string())),
            ),
            (
                "http.allowed_hosts",
                text((!self.allowed_host.is_empty()).then(|| self.allowed_host.join(","))),
            ),
            (
                "storage.memory_budget",
                text(self.memory_budget.map(|size| size.to_string())),
            ),
        ];
        let flag = |(key, value): (&str, Option<Value>)| {
            let last = key.rsplit('.').next().unwrap_or(key);
            let last = match key {
                // The flag is singular because it is repeated for each host.
                "http.allowed_hosts" => "allowed_host",
                _ => last,
            };
            let name = format!("flag --{}", last.replace('_', "-"));
            Some(Flag {
                name,
                key: key.to_owned(),
                value: value?,
            })
        };
        let mut flags: Vec<_> = given.into_iter().filter_map(flag).collect();
        for setting in &self.set {
            let malformed = || ConfigError::MalformedSet(setting.clone());
            let (key, value) = setting.split_once('=').ok_or_else(malformed)?;
            let value = value.parse().unwrap_or_else(|_| Value::from(value));
            flags.push(Flag {
                name: "flag --set".into(),
                key: key.trim().to_owned(),
                value,
            });
        }
        Ok(flags)
    }
}

fn file(path: &Path) -> Result<figment::providers::Data<Toml>, ConfigError> {
    // Check that the file exists, because figment would skip a missing one.
    std::fs::metadata(path).map_err(|error| ConfigError::File {
        path: path.to_owned(),
        why: error.to_string(),
    })?;
    Ok(Toml::file_exact(path))
}

/// Maps variables to keys: `RINGWOOD_LIMITS_VALUE_LEN` sets `limits.value_len`.
fn environment() -> Env {
    let known = keys();
    Env::prefixed(PREFIX)
        .filter(|name| !NON_KEY_VARIABLES.iter().any(|other| name == *other))
        .map(move |name| {
            let known = known
                .iter()
                .find(|key| name == key.replace('.', "_").as_str());
            known.map_or_else(|| name.into(), |key| key.clone().into())
        })
}
