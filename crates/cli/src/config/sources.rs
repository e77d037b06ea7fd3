//! Where a configuration is taken from: flag over environment over file over default.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use figment::providers::{Env, Format as _, Serialized, Toml};
use figment::value::{Dict, Map, Value};
use figment::{Figment, Metadata, Profile, Provider};

use super::error::{ConfigError, explain};
use super::keys::{PREFIX, keys};
use super::raw::Raw;
use crate::config::units::Bytes;

/// Variables of this prefix that are about clients, or name the file itself.
const NOT_OURS: &[&str] = &[
    "url",
    "namespace",
    "output",
    "quiet",
    "config",
    "token_file",
];

/// Where a configuration is taken from.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct Sources {
    /// The configuration file (TOML).
    #[arg(long, env = "RINGWOOD_CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,

    /// Where the data is kept.
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,

    /// The address to serve HTTP on; port 0 takes any free one.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) listen: Option<SocketAddr>,

    /// A name or address that requests may be sent to besides loopback and localhost; several times for
    /// several.
    #[arg(long, value_name = "HOST")]
    pub(crate) allowed_host: Vec<String>,

    /// A file with tokens, one on each line, of which clients must send one; lets the server listen beyond loopback.
    #[arg(long, value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,

    /// Let everybody do everything who reaches the server, also from other machines.
    #[arg(long)]
    pub(crate) insecure: bool,

    /// All memory the engine may use, such as 2GiB.
    #[arg(long, value_name = "SIZE")]
    pub(crate) memory_budget: Option<Bytes>,

    #[command(flatten)]
    pub(crate) cluster: ClusterFlags,

    /// Any other key: `--set limits.value_len=4MiB`.
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) set: Vec<String>,
}

/// A node's place among others.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Cluster")]
pub(crate) struct ClusterFlags {
    /// The address to listen to other nodes on: makes the node a member of a cluster, its own or the one it joins.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) peer_listen: Option<SocketAddr>,

    /// Where other nodes reach that address, if not there: host:port.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) peer_advertise: Option<String>,

    /// Peer addresses of members that may be asked to join their cluster, with commas between them. Of no effect once
    /// the node has joined.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) join: Option<String>,

    /// What people call the node.
    #[arg(long, value_name = "NAME")]
    pub(crate) name: Option<String>,

    /// What fails together with the node: a rack, a building.
    #[arg(long, value_name = "ZONE")]
    pub(crate) zone: Option<String>,

    /// The node's part of all data, relative to other nodes'; 100 is usual.
    #[arg(long, value_name = "WEIGHT")]
    pub(crate) weight: Option<u32>,

    /// A file with what all nodes of the cluster must know.
    #[arg(long, value_name = "FILE")]
    pub(crate) peer_secret_file: Option<String>,
}

/// A configuration and where it came from.
#[derive(Debug)]
pub(crate) struct Loaded {
    pub(super) raw: Raw,
    pub(super) figment: Figment,
}

/// A value given by a flag.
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
    /// Reads them all.
    ///
    /// # Errors
    /// [`ConfigError`].
    pub(crate) fn load(&self) -> Result<Loaded, ConfigError> {
        let mut figment = Figment::from(Serialized::defaults(Raw::default()));
        if let Some(path) = &self.config {
            figment = figment.merge(file(path)?);
        }
        figment = figment.merge(environment());
        for flag in self.flags()? {
            figment = figment.merge(flag);
        }
        match figment.extract() {
            Ok(raw) => Ok(Loaded { raw, figment }),
            Err(error) => Err(explain(&error)),
        }
    }

    fn flags(&self) -> Result<Vec<Flag>, ConfigError> {
        let ClusterFlags {
            peer_listen,
            peer_advertise,
            join,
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
                // Given once for each.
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
            let no_setting = || ConfigError::NoSetting(setting.clone());
            let (key, value) = setting.split_once('=').ok_or_else(no_setting)?;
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
    // A file that was named must be there; figment would pass over it.
    std::fs::metadata(path).map_err(|error| ConfigError::File {
        path: path.to_owned(),
        why: error.to_string(),
    })?;
    Ok(Toml::file_exact(path))
}

/// `RINGWOOD_LIMITS_VALUE_LEN` is `limits.value_len`.
fn environment() -> Env {
    let known = keys();
    Env::prefixed(PREFIX)
        .filter(|name| !NOT_OURS.iter().any(|other| name == *other))
        .map(move |name| {
            let known = known
                .iter()
                .find(|key| name == key.replace('.', "_").as_str());
            known.map_or_else(|| name.into(), |key| key.clone().into())
        })
}
