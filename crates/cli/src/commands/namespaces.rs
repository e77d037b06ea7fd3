//! The `namespace` commands, which manage namespaces and their policies and quotas.

mod flags;
mod home;
mod splits;
mod trash;
mod weakening;

use std::io;

use anyhow::Result;
use clap::{Args, Subcommand};
use ringwood_api::json::NamespaceReply;
use ringwood_cli_core::client::{Client, Reply};
use ringwood_cli_core::outcome::{Outcome, UsageError};
use ringwood_cli_core::ui::human;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_cli_core::units::Span;
use ringwood_cli_data::import_export::switch;
use ringwood_client::blocking::Wait as _;
use serde_json::json;

use crate::config::target::{SourceCluster, Target};
use flags::PolicyFlags;
pub(crate) use flags::flag_id;

/// List, create, change and drop namespaces.
#[derive(Subcommand, Debug)]
pub(crate) enum Namespace {
    /// List all namespaces with their policies and estimated sizes.
    ///
    /// On a terminal, the table has a header and a column for the mode.
    #[command(visible_alias = "ls")]
    List {
        /// List the namespaces in the trash instead, newest first.
        #[arg(long)]
        dropped: bool,
    },
    /// Create a namespace.
    Create(New),
    /// Change the policy of a namespace. Omitted options keep their values.
    ///
    /// A change that evicts more keys, expires them sooner or acknowledges writes sooner asks for
    /// confirmation on a terminal. A script needs --yes if over nine tenths of the data would be evicted,
    /// or if past versions would be deleted.
    Set(Change),
    /// Make a standby a primary, and end its mirror or its import.
    ///
    /// The command stops the writes of the source, copies the rest, and makes the source a standby, so no
    /// write is lost. If the source cannot be stopped, the standby stays one unless you pass --force. After an
    /// interruption, the same command finishes the switch. Leases and their keys do not move.
    Promote(Promote),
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
    /// The keys stay in the trash for the cluster's trash period. The tokens that are limited to the
    /// namespace are revoked. Asks for confirmation on a terminal and requires --yes otherwise.
    Drop(trash::DropNamespace),
    /// Bring a dropped or overwritten namespace back from the trash.
    ///
    /// It has its keys and its policy. Its tokens stay revoked.
    Undrop(trash::Undrop),
    /// Delete dropped namespaces from the trash.
    ///
    /// This cannot be undone. Asks for confirmation on a terminal and requires --yes otherwise.
    Purge(trash::Purge),
}

/// A namespace name with policy options.
#[derive(Args, Debug)]
pub(crate) struct Named<const IS_NEW: bool> {
    /// Name of the namespace: 1 to 63 characters from a-z, 0-9, '.', '_' and '-'.
    name: String,
    #[command(flatten)]
    policy: PolicyFlags<IS_NEW>,
}

/// Arguments of `namespace set`.
#[derive(Args, Debug)]
pub(crate) struct Change {
    #[command(flatten)]
    named: Named<false>,
    /// Let the shards of a strong namespace split. This cannot be undone. Asks for confirmation on a
    /// terminal and requires --yes otherwise.
    #[arg(long, value_name = "auto", value_parser = ["auto"], hide_possible_values = true)]
    shards: Option<String>,
    #[command(flatten)]
    mode: switch::ModeChange,
    /// Skip the confirmation prompt.
    #[arg(short, long)]
    yes: bool,
}

/// Arguments of `namespace promote`.
#[derive(Args, Debug)]
pub(crate) struct Promote {
    #[command(flatten)]
    standbys: switch::Promote,
    #[command(flatten)]
    source: SourceCluster,
}

/// Arguments of `namespace create`.
#[derive(Args, Debug)]
pub(crate) struct New {
    #[command(flatten)]
    named: Named<true>,
    /// Region whose replicas vote in a strong namespace, or `all` to survive the loss of any one of
    /// three regions. The default is the region of the node that gets the request.
    #[arg(long, value_name = "REGION|all")]
    home: Option<String>,
}

impl Namespace {
    /// Runs the subcommand.
    pub(crate) fn run(self, target: &Target, format: Format) -> Result<Outcome> {
        let client = &target.client()?;
        match self {
            Self::List { dropped: false } => list(client, format)?,
            Self::List { dropped: true } => trash::list(client, format)?,
            Self::Create(new) => {
                let mut body = json!({ "name": new.named.name, "policy": new.named.policy.0 });
                if let Some(home) = new.home {
                    body["home"] = json!(home);
                }
                let call = client.admin().create_namespace(&body);
                report(&call.with_json().wait()?, "created", format)?;
            }
            Self::Set(change) if change.mode.mode.is_some() => {
                return change.change_mode(client, format);
            }
            Self::Promote(Promote { standbys, source }) => {
                // With --all, each standby has its own connections.
                crate::config::raise_file_limit();
                let connect = |urls: &[String]| source.clone().client(target, urls);
                return standbys.run(client, &connect, format);
            }
            Self::Set(Change {
                named, shards, yes, ..
            }) => {
                let is_confirmed = yes
                    || ((shards.is_none() || splits::confirm_conversion(&named.name)?)
                        && weakening::confirm(client, &named.name, &named.policy.0)?);
                if !is_confirmed {
                    output::info(format, "nothing was changed");
                    return Ok(Outcome::Error);
                }
                let mut change = named.policy.0;
                if shards.is_some() {
                    change.insert("auto_split".to_owned(), true.into());
                }
                let call = client.admin().alter_namespace(&named.name, &change);
                report(&call.with_json().wait()?, "changed", format)?;
            }
            Self::Split { name } => return splits::run(client, &name, format),
            Self::Home(home) => return home.run(client, format),
            Self::Drop(drop) => return drop.run(client, format),
            Self::Undrop(undrop) => undrop.run(client, format)?,
            Self::Purge(purge) => return purge.run(client, format),
        }
        Ok(Outcome::Done)
    }
}

impl Change {
    fn change_mode(self, client: &Client, format: Format) -> Result<Outcome> {
        if !self.named.policy.0.is_empty() {
            let error =
                UsageError::new("--mode keeps the policy, and combines only with --shards auto");
            return Err(error
                .with_help("change the other settings in a second command")
                .into());
        }
        let (name, auto_split) = (&self.named.name, self.shards.is_some());
        if !(self.mode).run(&client.in_namespace(name)?, auto_split, self.yes, format)? {
            output::info(format, "nothing was changed");
            return Ok(Outcome::Error);
        }
        if format == Format::Json {
            let namespace = client.admin().namespace(name).with_json().wait()?;
            output::json(&mut io::stdout(), &namespace)?;
        }
        Ok(Outcome::Done)
    }
}

/// Prints all namespaces. The list does not depend on the estimates of their sizes.
fn list(client: &Client, format: Format) -> Result<()> {
    let mut namespaces = client.namespaces(usize::MAX)?;
    let sizes = client.sizes().unwrap_or_else(|error| {
        output::warn(format, &format!("cannot estimate the sizes: {error}"));
        Vec::new()
    });
    // Scripts parse the piped columns, so only a terminal gets the header and the mode.
    let is_terminal = output::stdout_is_terminal();
    let header = ["NAME", "MODE", "DURABILITY", "KEYS", "SIZE", "POLICY"].map(str::to_owned);
    let mut rows: Vec<_> = is_terminal.then(|| header.to_vec()).into_iter().collect();
    for namespace in &mut namespaces {
        let found = sizes.binary_search_by_key(&&namespace.name, |size| &size.namespace);
        let size = found.ok().map(|at| (sizes[at].keys, sizes[at].bytes));
        if let Some((keys, bytes)) = size {
            namespace.json["estimated_keys"] = keys.into();
            namespace.json["estimated_bytes"] = bytes.into();
        }
        if is_terminal {
            rows.push(terminal_row(namespace, size));
        } else {
            let sizes = size
                .into_iter()
                .flat_map(|(keys, bytes)| size_cells(keys, bytes));
            rows.push(row(namespace).into_iter().chain(sizes).collect());
        }
    }
    Ok(output::show(
        format,
        &json!({ "namespaces": namespaces }),
        |_| rows,
    )?)
}

fn terminal_row(namespace: &NamespaceReply, size: Option<(u64, u64)>) -> Vec<String> {
    let [name, durability, limits] = row(namespace);
    let mode = match namespace.policy.mode.as_str() {
        // The first releases report no mode.
        "" => "eventual",
        mode => mode,
    };
    let [keys, bytes] = match size {
        Some((keys, bytes)) => [human::count(keys), human::bytes(bytes)].map(|n| format!("~{n}")),
        None => ["-", "-"].map(str::to_owned),
    };
    let limits = limits.trim_start_matches("strong, ").to_owned();
    vec![name, mode.to_owned(), durability, keys, bytes, limits]
}

fn size_cells(keys: u64, bytes: u64) -> [String; 2] {
    let unit = if keys == 1 { "key" } else { "keys" };
    [
        format!("~{} {unit}", human::count(keys)),
        format!("~{}", human::bytes(bytes)),
    ]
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
        ..
    } = namespace;
    let limits = [
        shards.or(policy.shards).map(|shards| match shards {
            1 => "strong, 1 shard".to_owned(),
            _ => format!("strong, {shards} shards"),
        }),
        human::role(namespace),
        splits::describe(policy),
        (home.as_ref()).map(|home| format!("home {}", output::printable(home.as_bytes()))),
        policy
            .history_seconds
            .map(|seconds| format!("history {}", Span(seconds.saturating_mul(1000)))),
        policy
            .keep_versions_seconds
            .map(|seconds| format!("keeps versions {}", Span(seconds.saturating_mul(1000)))),
        policy
            .keep_changes_seconds
            .map(|seconds| format!("keeps changes {}", Span(seconds.saturating_mul(1000)))),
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
