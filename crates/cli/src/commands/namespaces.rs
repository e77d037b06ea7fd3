//! The `namespace` commands, which manage namespaces and their policies and quotas.

mod home;
mod splits;

use std::fmt::Display;
use std::io;
use std::str::FromStr;

use anyhow::Result;
use clap::{Args, Subcommand, ValueEnum};
use ringwood_api::error::Code;
use ringwood_api::json::{NamespaceReply, PolicyChange};
use ringwood_client::blocking::Wait as _;
use serde::Serialize;
use serde_json::json;

use crate::client::{Client, Level, Reply};
use crate::config::units::{Bytes, Rate, Seconds, Span};
use crate::outcome::Outcome;
use crate::ui::confirm;
use crate::ui::human;
use crate::ui::output::{self, Format};
use splits::{Partitioning, Shards};

/// List, create, change and drop namespaces.
#[derive(Subcommand, Debug)]
pub(crate) enum Namespace {
    /// List all namespaces with their policies and estimated sizes.
    #[command(visible_alias = "ls")]
    List,
    /// Create a namespace.
    Create(New),
    /// Change the policy of a namespace. Omitted options keep their values.
    Set(Change),
    /// Split each shard of a namespace with --shards auto once, and wait.
    ///
    /// The shards keep serving. If the command is interrupted, running splits finish and no others
    /// start. It fails if a shard was not split.
    Split {
        /// Name of the namespace.
        name: String,
    },
    /// Move the home of a strong namespace to another region.
    ///
    /// The shards move their votes in the background, keep serving and lose nothing. If the old home
    /// is lost, stop its nodes and add --accept-loss.
    Home(home::NewHome),
    /// Drop a namespace and all its keys.
    ///
    /// Also revokes the tokens that are limited to it. Asks for confirmation on a terminal and
    /// requires --yes otherwise.
    Drop {
        /// Name of the namespace.
        name: String,
        /// Skip the confirmation prompt.
        #[arg(short, long)]
        yes: bool,
    },
}

/// A namespace name with policy options.
#[derive(Args, Debug)]
pub(crate) struct Named {
    /// Name of the namespace: 1 to 63 characters from a-z, 0-9, '.', '_' and '-'.
    name: String,
    #[command(flatten)]
    policy: Policy,
}

/// Arguments of `namespace set`.
#[derive(Args, Debug)]
pub(crate) struct Change {
    #[command(flatten)]
    named: Named,
    /// Let the shards of a strong namespace split. This cannot be undone. Asks for confirmation on a
    /// terminal and requires --yes otherwise.
    #[arg(long, value_name = "auto", value_parser = ["auto"], hide_possible_values = true)]
    shards: Option<String>,
    /// Skip the confirmation prompt.
    #[arg(short, long, requires = "shards")]
    yes: bool,
}

/// Arguments of `namespace create`.
#[derive(Args, Debug)]
pub(crate) struct New {
    #[command(flatten)]
    named: Named,
    /// Consistency mode. A strong namespace is linearizable and has compare-and-set, transactions,
    /// watches and locks. The default is eventual.
    #[arg(long, value_enum)]
    mode: Option<Mode>,
    /// Shards of a strong namespace: `auto` to split them as they grow, or a fixed power of two, up to
    /// the number of partitions. The default is 1.
    #[arg(long, value_name = "N|auto")]
    shards: Option<Shards>,
    /// How a strong namespace divides its keys among shards. `range` makes scans cheap, implies --shards
    /// auto, and has no leases or locks. The default is hash.
    #[arg(long, value_enum)]
    partitioning: Option<Partitioning>,
    /// Part of a key that decides its place: whole-key (the default), braces, or before: and a separator.
    #[arg(long, value_name = "RULE")]
    routing: Option<String>,
    /// Region whose replicas vote in a strong namespace, or `all` to survive the loss of any one of
    /// three regions. The default is the region of the node that gets the request.
    #[arg(long, value_name = "REGION|all")]
    home: Option<String>,
    /// How concurrent writes are resolved: the last write wins (lww), all values are kept
    /// (siblings), or the keys are counters or sets that merge automatically.
    #[arg(long, value_enum)]
    conflicts: Option<Conflicts>,
}

/// The consistency mode of a namespace.
#[derive(Clone, Copy, Debug, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum Mode {
    Eventual,
    Strong,
}

/// The conflict resolution policy of a namespace.
#[derive(Clone, Copy, Debug, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
enum Conflicts {
    #[value(alias = "lww-register")]
    Lww,
    Siblings,
    PnCounter,
    GCounter,
    OrSet,
    GSet,
}

/// The policy options. The value `none` removes a limit.
#[derive(Args, Debug)]
struct Policy {
    /// Time to live of values written without one: seconds, or a duration such as 90s, 1h30m or 7d.
    #[arg(long, value_name = "TIME|none")]
    default_ttl: Option<Limit<Seconds>>,
    /// How long a strong namespace keeps its changes for watches. The default is 5m.
    #[arg(long, value_name = "TIME")]
    history: Option<Seconds>,
    /// Acknowledge writes after they are synced to disk (synced) or before (buffered).
    #[arg(long, value_enum)]
    durability: Option<Durability>,
    /// Consistency level of reads that name none. `none` restores the default, a quorum.
    #[arg(long, value_enum, value_name = "LEVEL", ignore_case = true)]
    read_consistency: Option<DefaultLevel>,
    /// Consistency level of writes that name none. `none` restores the default, a quorum.
    #[arg(long, value_enum, value_name = "LEVEL", ignore_case = true)]
    write_consistency: Option<DefaultLevel>,
    /// Use a sloppy quorum: a hint stored for an unavailable replica counts towards a write.
    #[arg(long, value_name = "true|false")]
    sloppy: Option<bool>,
    /// Maximum size of a value, such as 64KiB.
    #[arg(long, value_name = "SIZE|none")]
    value_len_max: Option<Limit<Bytes>>,
    /// Maximum requests per second. Each batch item counts as one. Excess requests get HTTP 429.
    #[arg(long, value_name = "RATE|none")]
    requests_per_second: Option<Limit<Rate>>,
    /// Approximate storage quota, such as 10GiB. Puts are rejected above it.
    #[arg(long, value_name = "SIZE|none")]
    bytes_max: Option<Limit<Bytes>>,
    /// Use a strong namespace as a cache: delete old keys above --bytes-max.
    #[arg(long, value_name = "true|false")]
    evict: Option<bool>,
    /// Refuse to drop the namespace, to delete all its keys at once, and to overwrite it in a restore.
    #[arg(long, value_name = "true|false")]
    protected: Option<bool>,
    /// Number of shards at which splits stop. The default is 256.
    #[arg(long, value_name = "N")]
    shards_max: Option<u32>,
    /// Size above which a shard splits. The default is 4GiB.
    #[arg(long, value_name = "SIZE")]
    split_bytes: Option<Bytes>,
}

/// The point at which a write is acknowledged.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Durability {
    Synced,
    Buffered,
}

/// The default consistency level of a namespace, or `none`.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum DefaultLevel {
    #[value(alias = "eventual")]
    One,
    #[value(alias = "strong")]
    Quorum,
    EachQuorum,
    All,
    None,
}

impl DefaultLevel {
    /// Returns the value of the policy field.
    fn name(self) -> Option<String> {
        let level = match self {
            Self::One => Level::One,
            Self::Quorum => Level::Quorum,
            Self::EachQuorum => Level::EachQuorum,
            Self::All => Level::All,
            Self::None => return None,
        };
        Some(level.as_str().to_owned())
    }
}

/// A limit, or `none`.
#[derive(Clone, Copy, Debug)]
struct Limit<T>(Option<T>);

impl<T: FromStr<Err: Display>> FromStr for Limit<T> {
    type Err = String;

    fn from_str(text: &str) -> std::result::Result<Self, String> {
        match text {
            "none" => Ok(Self(None)),
            text => match text.parse() {
                Ok(limit) => Ok(Self(Some(limit))),
                Err(error) => Err(error.to_string()),
            },
        }
    }
}

impl Policy {
    /// Builds the request body from the options that were given.
    fn change(&self) -> PolicyChange {
        let bytes = |limit: Limit<Bytes>| limit.0.map(|Bytes(bytes)| bytes);
        let durability = |durability| match durability {
            Durability::Synced => "synced".to_owned(),
            Durability::Buffered => "buffered".to_owned(),
        };
        PolicyChange {
            history_seconds: self.history.map(|Seconds(seconds)| seconds),
            default_ttl: self
                .default_ttl
                .map(|limit| limit.0.map(|Seconds(seconds)| seconds)),
            durability: self.durability.map(durability),
            read_consistency: self.read_consistency.map(DefaultLevel::name),
            write_consistency: self.write_consistency.map(DefaultLevel::name),
            sloppy: self.sloppy,
            value_len_max: self.value_len_max.map(bytes),
            requests_per_second: self
                .requests_per_second
                .map(|limit| limit.0.map(|Rate(rate)| rate)),
            bytes_max: self.bytes_max.map(bytes),
            evict: self.evict,
            protected: self.protected,
            auto_split: None,
            shards_max: self.shards_max,
            split_bytes: self.split_bytes.map(|Bytes(bytes)| bytes),
        }
    }
}

impl Namespace {
    /// Runs the subcommand.
    pub(crate) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        match self {
            Self::List => list(client, format)?,
            Self::Create(new) => {
                let mut policy = json!(new.named.policy.change());
                let fixed = [
                    ("mode", json!(new.mode)),
                    ("partitioning", json!(new.partitioning)),
                    ("routing", json!(new.routing)),
                    ("conflicts", json!(new.conflicts)),
                ];
                for (field, value) in fixed
                    .into_iter()
                    .chain(new.shards.map(Shards::field))
                    .filter(|(_, value)| !value.is_null())
                {
                    policy[field] = value;
                }
                let mut body = json!({ "name": new.named.name, "policy": policy });
                if let Some(home) = new.home {
                    body["home"] = json!(home);
                }
                let call = client.admin().create_namespace(&body);
                report(&call.with_json().wait()?, "created", format)?;
            }
            Self::Set(Change { named, shards, yes }) => {
                if shards.is_some() && !yes && !splits::confirm_conversion(&named.name)? {
                    output::info(format, "nothing was changed");
                    return Ok(Outcome::Error);
                }
                let change = PolicyChange {
                    auto_split: shards.is_some().then_some(true),
                    ..named.policy.change()
                };
                let call = client.admin().alter_namespace(&named.name, &change);
                report(&call.with_json().wait()?, "changed", format)?;
            }
            Self::Split { name } => return splits::run(client, &name, format),
            Self::Home(home) => return home.run(client, format),
            Self::Drop { name, yes } => {
                let question = format!("drop namespace {name} with all its keys and tokens?");
                let refused = format!(
                    "dropping namespace {name} deletes all its keys and revokes its tokens; nothing was dropped"
                );
                if !yes && !confirm::ask(&question, &refused)? {
                    output::info(format, "nothing was dropped");
                    return Ok(Outcome::Error);
                }
                client.admin().drop_namespace(&name).wait()?;
                match format {
                    Format::Json => {
                        let dropped = json!({ "name": name, "status": "dropped" });
                        output::json(&mut io::stdout(), &dropped)?;
                    }
                    Format::Table => output::note(
                        format,
                        format_args!("dropped namespace {name} with all its keys and tokens"),
                    ),
                }
            }
        }
        Ok(Outcome::Done)
    }
}

/// Prints all namespaces. The list does not depend on the estimates, which an older server lacks.
fn list(client: &Client, format: Format) -> Result<()> {
    let mut namespaces = client.namespaces(usize::MAX)?;
    let sizes = client.sizes().unwrap_or_else(|error| {
        if !error.is(Code::RouteNotFound) {
            output::warn(format, &format!("cannot estimate the sizes: {error}"));
        }
        Vec::new()
    });
    let mut rows = Vec::new();
    for namespace in &mut namespaces {
        let mut cells = row(namespace).to_vec();
        if let Ok(at) = sizes.binary_search_by_key(&&namespace.name, |size| &size.namespace) {
            let (keys, bytes) = (sizes[at].keys, sizes[at].bytes);
            namespace.json["estimated_keys"] = keys.into();
            namespace.json["estimated_bytes"] = bytes.into();
            let unit = if keys == 1 { "key" } else { "keys" };
            cells.push(format!("~{} {unit}", human::count(keys)));
            cells.push(format!("~{}", human::bytes(bytes)));
        }
        rows.push(cells);
    }
    Ok(output::show(
        format,
        &json!({ "namespaces": namespaces }),
        |_| rows,
    )?)
}

/// Prints the namespace as JSON, or confirms the change on a terminal.
fn report(namespace: &Reply<NamespaceReply>, verb: &str, format: Format) -> Result<()> {
    match format {
        Format::Json => output::json(&mut io::stdout(), namespace)?,
        Format::Table => {
            let [name, durability, limits] = row(namespace);
            let limits = match limits.is_empty() {
                true => "no limits".to_owned(),
                false => limits,
            };
            output::note(
                format,
                format_args!("{verb} namespace {name}: {durability}, {limits}"),
            );
        }
    }
    Ok(())
}

/// Returns the name, durability and limits of a namespace.
fn row(namespace: &NamespaceReply) -> [String; 3] {
    let NamespaceReply {
        name,
        policy,
        home,
        shards,
    } = namespace;
    let limits = [
        shards.or(policy.shards).map(|shards| match shards {
            1 => "strong, 1 shard".to_owned(),
            _ => format!("strong, {shards} shards"),
        }),
        splits::describe(policy),
        (home.as_ref()).map(|home| format!("home {}", output::printable(home.as_bytes()))),
        policy
            .history_seconds
            .map(|seconds| format!("history {}", Span(seconds.saturating_mul(1000)))),
        Some(policy.conflicts.clone())
            .filter(|conflicts| !matches!(conflicts.as_str(), "" | "lww")),
        (!matches!(policy.routing.as_str(), "" | "whole-key"))
            .then(|| format!("routing {}", policy.routing)),
        policy
            .read_consistency
            .as_ref()
            .map(|level| format!("reads at {level}")),
        policy
            .write_consistency
            .as_ref()
            .map(|level| format!("writes at {level}")),
        policy.sloppy.then(|| "sloppy".to_owned()),
        policy
            .default_ttl
            .map(|ttl| format!("ttl {}", Span(ttl.saturating_mul(1000)))),
        policy
            .value_len_max
            .map(|len| format!("values {}", human::bytes(len))),
        policy
            .requests_per_second
            .map(|rate| format!("{rate} requests/s")),
        policy
            .bytes_max
            .map(|bytes| format!("at most {}", human::bytes(bytes))),
        (policy.evict == Some(true)).then(|| "evicts".to_owned()),
        (policy.protected == Some(true)).then(|| "protected".to_owned()),
    ];
    let limits: Vec<_> = limits.into_iter().flatten().collect();
    [name.clone(), policy.durability.clone(), limits.join(", ")]
}
