//! Loads the configuration by layering defaults, the file, environment variables and flags. Later
//! layers override earlier ones.

mod audit_flags;
pub(super) mod machine;
mod network_flags;

use std::path::{Path, PathBuf};

use clap::Args;
use figment::value::{Dict, Map, Value};
use figment::{Figment, Metadata, Profile, Provider};
use ringwood_cli_core::units::Bytes;

use super::environment::{Environment, OtelVariables};
use super::error::{ConfigError, explain};
use super::keys::{Kind, defaults, variable};
use super::schema::{ApiStyle, DefaultMode, PARTITIONS_MAX, Raw, Role};
use super::tls_flags::TlsFlags;
use super::{cgroup, file, paths};
use audit_flags::AuditFlags;
use network_flags::NetworkFlags;

/// The origin of a value that nothing has set.
pub(super) const DEFAULT: &str = "default";

/// The name of a flag, the key that it sets, and its value if it was given.
type Flag = (&'static str, &'static str, Option<Value>);

/// The flags that select and override the server configuration.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct Sources {
    /// Path of the TOML configuration file.
    #[arg(long, env = "RINGWOOD_CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,

    /// Data directory of the node.
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,

    /// File with the master key that encrypts the data directory. `ringwood encryption create-key`
    /// creates one. A directory that is not encrypted yet is encrypted in place.
    #[arg(long, value_name = "FILE")]
    pub(crate) encryption_key_file: Option<PathBuf>,

    /// File with the key that encrypts backups. All nodes need the same key.
    #[arg(long, value_name = "FILE")]
    pub(crate) backup_key_file: Option<PathBuf>,

    /// Address (host:port) of the HTTP API. Port 0 selects a free port.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) listen: Option<String>,

    /// Address (host:port) for clients of the Redis protocol, such as 127.0.0.1:6379. Off by
    /// default.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) resp_listen: Option<String>,

    /// Address (host:port) for clients of etcd's protocol, such as 127.0.0.1:2379. Off by default.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) etcd_listen: Option<String>,

    /// Address (host:port) of this node in etcd's member list, if it differs from --etcd-listen.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) etcd_advertise: Option<String>,

    /// Host name that clients may use. IP addresses and localhost need no entry. Can be repeated.
    #[arg(long, value_name = "HOST")]
    pub(crate) allowed_host: Vec<String>,

    /// Mode of the namespace `default` in a new store or cluster. The default is eventual.
    #[arg(long, value_name = "MODE", value_enum)]
    pub(crate) default_mode: Option<DefaultMode>,

    /// Style of HTTP responses. The default is native.
    #[arg(long, value_name = "STYLE", value_enum)]
    pub(crate) api_style: Option<ApiStyle>,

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

    #[command(flatten)]
    pub(crate) tls: TlsFlags,

    #[command(flatten)]
    pub(crate) network: NetworkFlags,

    #[command(flatten)]
    pub(crate) audit: AuditFlags,

    /// Set any configuration key, as in `--set limits.value_len=4MiB`. Can be repeated.
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) set: Vec<String>,
}

/// The flags for the `cluster` section.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Cluster")]
pub(crate) struct ClusterFlags {
    /// Address for connections from other nodes. With it, the node is a cluster member. An empty node
    /// without --join waits for another node, unless `ringwood init` has prepared its directory.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) peer_listen: Option<String>,

    /// Address (host:port) at which other nodes reach this one, if it differs from --peer-listen.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) peer_advertise: Option<String>,

    /// Peer addresses (host:port) of existing members, used to join their cluster. Separate them
    /// with commas or repeat the flag. A member does not join again.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) join: Vec<String>,

    /// Create a cluster once this many empty nodes with the same --join list reach each other. If
    /// the cluster already exists, the node joins it.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) bootstrap_expect: Option<u32>,

    /// Number of partitions of a new cluster, a power of two. The default is 256. It cannot be
    /// changed later, and a node that joins takes the number of its cluster.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(PARTITIONS_MAX)))]
    pub(crate) partitions: Option<u32>,

    /// Keep the option of rolling back to the previous release until `ringwood cluster upgrade finish`.
    #[arg(long)]
    pub(crate) hold_upgrade: bool,

    /// Name of the node.
    #[arg(long, value_name = "NAME")]
    pub(crate) name: Option<String>,

    /// Failure domain of the node, such as a rack or a building.
    #[arg(long, value_name = "ZONE")]
    pub(crate) zone: Option<String>,

    /// Region of the node, such as a data centre. It cannot be changed later.
    #[arg(long, value_name = "REGION")]
    pub(crate) region: Option<String>,

    /// Role of the node. The default is data. It cannot be changed later.
    #[arg(long, value_name = "ROLE", value_enum)]
    pub(crate) role: Option<Role>,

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
    /// The warnings about environment variables that have no effect.
    pub(super) ignored: Vec<String>,
    pub(super) otel: OtelVariables,
}

/// The values of one source, as a figment provider.
struct Layer {
    /// The source as messages name it, such as `flag --listen`.
    origin: String,
    values: Value,
}

impl Layer {
    fn of_key(origin: String, key: &str, value: Value) -> Self {
        let values = figment::util::nest(key, value);
        Self { origin, values }
    }
}

impl Provider for Layer {
    fn metadata(&self) -> Metadata {
        Metadata::named(self.origin.clone())
    }

    fn data(&self) -> figment::error::Result<Map<Profile, Dict>> {
        Ok(Profile::Default.collect(self.values.clone().into_dict().unwrap_or_default()))
    }
}

impl Sources {
    /// Merges all sources, expands paths, and corrects the values that earlier releases accepted.
    ///
    /// # Errors
    /// If the file is unreadable, a key is unknown, or a value cannot be parsed.
    pub(crate) fn load(&self) -> Result<Loaded, ConfigError> {
        let memory_limit = cgroup::memory_limit(Path::new("/"));
        let mut loaded = self.load_in(&Environment::current(), memory_limit)?;
        loaded.fit_to(machine::Machine::current());
        Ok(loaded)
    }

    /// Like [`Self::load`], with the given variables and cgroup memory limit, and for a small machine.
    pub(super) fn load_in(
        &self,
        environment: &Environment,
        memory_limit: Option<Bytes>,
    ) -> Result<Loaded, ConfigError> {
        let layers = self.layers(environment, memory_limit)?;
        let figment = layers.into_iter().fold(Figment::new(), Figment::merge);
        let mut loaded = Loaded {
            raw: figment.extract().map_err(|error| explain(&error))?,
            figment,
            warnings: Vec::new(),
            ignored: environment.unknown.clone(),
            otel: environment.otel.clone(),
        };
        let mut misspelt = environment.misspelt.iter();
        if let Some((key, name)) = misspelt.find(|(key, _)| loaded.origin(key) == DEFAULT) {
            return Err(ConfigError::UnknownKey {
                key: name.clone(),
                origin: "the environment".to_owned(),
                suggestion: format!("; rename it to {}, or unset it", variable(key)),
            });
        }
        if loaded.raw.http.token_file.0.is_none() {
            loaded.ignored.extend(environment.token_file_warning());
        }
        loaded.expand_paths()?;
        loaded.correct(memory_limit);
        Ok(loaded)
    }

    /// Returns all sources in rising order of precedence.
    fn layers(
        &self,
        environment: &Environment,
        memory_limit: Option<Bytes>,
    ) -> Result<Vec<Layer>, ConfigError> {
        let mut layers = vec![Layer {
            origin: DEFAULT.to_owned(),
            values: defaults(),
        }];
        if let Some(limit) = memory_limit {
            layers.extend(cgroup::smaller_defaults(limit).map(|(key, size)| {
                let origin = format!("{DEFAULT} for the cgroup memory limit of {limit}");
                Layer::of_key(origin, key, size.to_string().into())
            }));
        }
        if let Some(path) = self.config.as_deref().map(paths::expand) {
            layers.push(Layer {
                origin: format!("file {}", path.display()),
                values: file::read(&path)?.into(),
            });
        }
        layers.extend(environment.settings.iter().map(|(key, text)| {
            let origin = format!("environment {}", variable(key));
            Layer::of_key(origin, key, Kind::of(key).interpret(text))
        }));
        layers.extend(self.flags()?);
        Ok(layers)
    }

    fn flags(&self) -> Result<Vec<Layer>, ConfigError> {
        let ClusterFlags {
            peer_listen,
            peer_advertise,
            join,
            bootstrap_expect,
            partitions,
            hold_upgrade,
            name,
            zone,
            region,
            role,
            weight,
            peer_secret_file,
        } = self.cluster.clone();
        let text = |text: Option<String>| text.map(Value::from);
        let path = |path: Option<&PathBuf>| text(path.map(|path| path.display().to_string()));
        let list = |items: &[String]| text((!items.is_empty()).then(|| items.join(",")));
        let given = [
            ("cluster.peer_listen", text(peer_listen)),
            ("cluster.peer_advertise", text(peer_advertise)),
            ("cluster.join", list(&join)),
            (
                "cluster.bootstrap_expect",
                bootstrap_expect.map(Value::from),
            ),
            ("cluster.partitions", partitions.map(Value::from)),
            (
                "cluster.hold_upgrade",
                hold_upgrade.then(|| Value::from(true)),
            ),
            ("cluster.name", text(name)),
            ("cluster.zone", text(zone)),
            ("cluster.region", text(region)),
            (
                "cluster.role",
                role.and_then(|role| Value::serialize(role).ok()),
            ),
            ("cluster.weight", weight.map(Value::from)),
            ("cluster.peer_secret_file", text(peer_secret_file)),
            (
                "encryption_key_file",
                path(self.encryption_key_file.as_ref()),
            ),
            ("backup_key_file", path(self.backup_key_file.as_ref())),
            ("data_dir", path(self.data_dir.as_ref())),
            (
                "default_mode",
                self.default_mode
                    .and_then(|mode| Value::serialize(mode).ok()),
            ),
            ("http.token_file", path(self.token_file.as_ref())),
            ("insecure", self.insecure.then(|| Value::from(true))),
            ("etcd_listen", text(self.etcd_listen.clone())),
            ("etcd_advertise", text(self.etcd_advertise.clone())),
            ("listen", text(self.listen.clone())),
            ("resp_listen", text(self.resp_listen.clone())),
            (
                "http.api_style",
                self.api_style
                    .and_then(|style| Value::serialize(style).ok()),
            ),
            ("http.allowed_hosts", list(&self.allowed_host)),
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
            Some(Layer::of_key(name, key, value?))
        };
        let mut flags: Vec<_> = given.into_iter().filter_map(flag).collect();
        let named = self.network.values().into_iter().chain(self.audit.values());
        let named = named.chain(self.tls.values());
        flags.extend(named.filter_map(|(name, key, value)| {
            Some(Layer::of_key(format!("flag {name}"), key, value?))
        }));
        for setting in &self.set {
            let malformed = || ConfigError::MalformedSet(setting.clone());
            let (key, value) = setting.split_once('=').ok_or_else(malformed)?;
            let key = key.trim();
            let value = Kind::of(key).interpret(value);
            flags.push(Layer::of_key("flag --set".into(), key, value));
        }
        Ok(flags)
    }
}
