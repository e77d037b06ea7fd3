//! The `lease` commands, which manage the leases of a strong namespace.

use std::io;
use std::time::Duration;

use anyhow::Result;
use clap::{Args, Subcommand};
use ringwood_cli_core::client::Client;
use ringwood_cli_core::interrupt::Interrupts;
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::ui::human;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_cli_core::units::Seconds;
use ringwood_client::LeaseId;
use ringwood_client::blocking::Wait;
use ringwood_client::request::{self, GrantLease, LeaseStatus};
use serde_json::{Value, json};

/// How often `keep-alive` checks whether the lease is lost.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Manage leases, whose end deletes their keys.
#[derive(Subcommand, Debug)]
pub enum Lease {
    /// Create a lease and print its id, for `put --lease`.
    Grant {
        /// Time after the latest keep-alive at which the lease ends, such as 30s.
        ttl: Seconds,
        /// Key that will use the lease. Required if the namespace has several shards, or can split.
        #[arg(long, value_name = "KEY")]
        for_key: Option<String>,
    },
    /// List the leases of the namespace.
    #[command(visible_alias = "ls")]
    List,
    /// Print the remaining time and the number of keys of a lease.
    Show(Selected),
    /// Renew a lease until interrupted. Fails as soon as the lease may have ended.
    KeepAlive {
        #[command(flatten)]
        #[allow(missing_docs, reason = "a doc comment would change `--help`")]
        lease: Selected,
        /// Renew the lease once and exit.
        #[arg(long)]
        once: bool,
    },
    /// End a lease and delete its keys.
    Revoke(Selected),
}

/// The argument that names a lease.
#[derive(Args, Debug)]
pub struct Selected {
    /// Id from `lease grant`.
    id: u64,
}

impl Lease {
    /// Runs the subcommand.
    ///
    /// # Errors
    /// If a request fails, or the output cannot be written.
    pub fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let namespace = client.data_without_options();
        let handle = |Selected { id }| namespace.lease(LeaseId::new(id));
        match self {
            Self::Grant {
                ttl: Seconds(ttl),
                for_key,
            } => {
                let grant = namespace.grant_lease(Duration::from_secs(ttl));
                let id = for_key.iter().fold(grant, GrantLease::for_key).wait()?.id();
                match format {
                    Format::Json => output::json(
                        &mut io::stdout(),
                        &json!({ "lease": id.to_string(), "ttl": ttl }),
                    )?,
                    Format::Table => output::text(format_args!("{id}\n"))?,
                }
            }
            Self::List => {
                let leases = namespace.leases().wait()?;
                let all = Vec::from_iter(leases.iter().map(to_json));
                output::show(format, &json!({ "leases": all }), |_| table(&leases))?;
            }
            Self::Show(lease) => {
                let lease = handle(lease);
                show((lease.id(), lease.status().wait()?), format)?;
            }
            Self::KeepAlive { lease, once: true } => {
                let lease = handle(lease);
                show((lease.id(), lease.keep_alive().wait()?), format)?;
            }
            Self::KeepAlive { lease, once: false } => hold(&handle(lease), format)?,
            Self::Revoke(lease) => {
                let lease = handle(lease);
                let (id, deleted) = (lease.id().to_string(), lease.revoke().wait()?);
                if format == Format::Json {
                    output::json(
                        &mut io::stdout(),
                        &json!({ "lease": id, "deleted": deleted }),
                    )?;
                }
                output::note(
                    format,
                    format_args!("revoked lease {id}; keys deleted: {deleted}"),
                );
            }
        }
        Ok(Outcome::Done)
    }
}

/// Keeps the lease alive until a signal arrives. The lease then runs out by itself.
fn hold(lease: &request::Lease, format: Format) -> Result<()> {
    let guard = lease.hold().wait()?;
    let interrupts = Interrupts::listen()?;
    output::note(format, "keeping the lease alive; press Ctrl-C to stop");
    while !interrupts.wait(CHECK_INTERVAL) {
        if guard.is_lost() {
            return Err(guard.lost().wait().into());
        }
    }
    Ok(())
}

fn show(lease: (LeaseId, LeaseStatus), format: Format) -> io::Result<()> {
    output::show(format, &to_json(&lease), |_| table(&[lease]))
}

fn to_json((id, status): &(LeaseId, LeaseStatus)) -> Value {
    json!({
        "lease": id.to_string(), "ttl": status.ttl.as_secs(),
        "remaining_ms": status.remaining.as_millis(), "keys": status.keys,
    })
}

fn table(leases: &[(LeaseId, LeaseStatus)]) -> Vec<Vec<String>> {
    let heading = ["LEASE", "TTL", "REMAINING", "KEYS"].map(String::from);
    let rows = leases.iter().map(|(id, status)| {
        [
            id.to_string(),
            human::duration(status.ttl),
            human::duration(status.remaining),
            human::count(status.keys),
        ]
    });
    [heading].into_iter().chain(rows).map(Vec::from).collect()
}
