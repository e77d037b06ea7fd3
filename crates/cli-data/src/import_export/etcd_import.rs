//! The `import etcd` command, which copies one revision of a running etcd and compares both sides.
//!
//! Keys keep their revisions and version counts, and leases keep their ids, because clients store them.
//! The import only reads from the source. The namespace is a loading standby until the comparison has
//! succeeded, so no client uses a partial copy.
//!
//! | Module | Contents |
//! |---|---|
//! | `connection` | Calls the gRPC methods of the source |
//! | `source` | Reads its keys and leases |
//! | `target` | Creates the namespace, and stores and reads its keys |
//! | `leases` | Grants the leases, and keeps them alive during the import |

mod connection;
mod leases;
mod source;
mod target;

use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use ringwood_api::well_known::ETCD_NAMESPACE;
use ringwood_cli_core::client::Client;
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::retry::{Retry, RetryArgs};
use ringwood_cli_core::ui::output::{self, Format, printable};
use ringwood_proto::etcd::KeyValue;

use self::connection::{Connection, SourceArgs};
use self::source::{Keys, Snapshot};
use self::target::{Target, begin_term};
use super::remote::UNVERIFIED;
use super::summary::Summary;
use super::term::heartbeat::Heartbeat;
use super::term::{self, Term};

/// Copy one revision of a running etcd, with its leases, and compare both sides.
///
/// Stop the programs that write to etcd first. The keys go to the namespace `etcd`, unless --namespace
/// names another. They keep their revisions, and all later revisions are higher. The namespace serves no
/// other client until the import has succeeded.
#[derive(Args, Debug)]
pub struct ImportEtcd {
    #[command(flatten)]
    etcd: SourceArgs,
    /// Drop the namespace first, even if it has keys or tokens.
    #[arg(long)]
    replace: bool,
    /// Succeed even if the source is written to meanwhile, as in a rehearsal.
    #[arg(long)]
    allow_writes: bool,
    #[command(flatten)]
    retry: RetryArgs,
}

impl ImportEtcd {
    /// Runs the import.
    ///
    /// # Errors
    /// If either side refuses the import or stays unavailable, or the sides differ afterwards.
    pub(crate) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let retry = Arc::new(Retry::new(&self.retry));
        // The renewals of leases must not restart the timeout of the other requests.
        let lease_retry = Retry::new(&self.retry);
        let mut source = Connection::new(&self.etcd, &retry)?;
        if self.etcd.insecure_skip_tls_verify && source.has_tls() {
            output::warn(format, UNVERIFIED);
        }
        let name = client.chosen_namespace().unwrap_or(ETCD_NAMESPACE);
        let target = Target::new(client.in_namespace(name)?, &retry)?;
        let snapshot = Snapshot::take(&mut source).context("nothing was imported")?;
        target.create(&mut source, &snapshot, self.replace, format)?;
        let mut term = begin_term(&target.client, &retry, &source).with_context(|| {
            format!("namespace {name} refuses clients until a repeated import succeeds")
        })?;
        let target = Target::new(term.client().clone(), &retry)?;

        let mut summary = Summary::start(format, "keys");
        let holder = Target::new(target.client.clone(), &lease_retry)?;
        let imported = leases::hold(&holder, &snapshot.leases, format, || {
            copy(&mut source, &snapshot, &target, &term, &mut summary)?;
            compare(&mut source, &snapshot, &target, &term, &mut summary)?;
            if self.allow_writes {
                return Ok(Vec::new());
            }
            snapshot.check_unchanged(&mut source)
        });
        summary.hide_progress();
        let finished = imported.and_then(|ended| finish(&target, &mut term, &ended));
        finished.map_err(|error| {
            let state =
                format!("namespace {name} refuses clients until a repeated import succeeds");
            term::explain_end(term.client(), &retry, error.context(state))
        })?;
        let line = format!(
            "equal: namespace {name} has revision {} of the source; leases: {}",
            snapshot.revision,
            snapshot.leases.len()
        );
        output::info(format, line);
        if self.etcd.has_credentials() {
            let warning = "etcd's users and roles are not copied; give each program access with \
                           `ringwood token create`";
            output::warn(format, warning);
        }
        summary.finish(format, retry.retries() + source.retries)
    }
}

fn copy(
    source: &mut Connection<'_>,
    snapshot: &Snapshot,
    target: &Target<'_>,
    term: &Term,
    summary: &mut Summary,
) -> Result<()> {
    let mut keys = Keys::with_values(snapshot.revision);
    let mut heartbeat = Heartbeat::default();
    let mut batch = target.batch();
    let mut count = 0;
    while let Some(one) = keys.next(source)? {
        heartbeat.beat([term], None)?;
        count += 1;
        if snapshot.is_live(&one) {
            summary.add(one.value.len() as u64);
            batch.push(one)?;
        }
    }
    ensure!(
        count == snapshot.keys,
        "the source has counted {} keys, but listed {count}",
        snapshot.keys
    );
    batch.send()
}

/// Reads both sides again, and fails at the first difference.
fn compare(
    source: &mut Connection<'_>,
    snapshot: &Snapshot,
    target: &Target<'_>,
    term: &Term,
    summary: &mut Summary,
) -> Result<()> {
    let mut keys = Keys::with_values(snapshot.revision);
    let mut heartbeat = Heartbeat::default();
    let mut check = |found: Option<KeyValue>| {
        heartbeat.beat([term], None)?;
        let mut expected = keys.next(source)?;
        while expected.as_ref().is_some_and(|one| !snapshot.is_live(one)) {
            expected = keys.next(source)?;
        }
        let first = expected.iter().chain(&found).map(|one| &one.key).min();
        match first {
            Some(key) if expected != found => {
                bail!("the copy differs at the key {}", printable(key))
            }
            Some(_) => summary.verify(),
            None => {}
        }
        Ok(())
    };
    target.scan(&mut |found| check(Some(found)))?;
    check(None)
}

/// Revokes the leases that have `ended` on the source, and makes the namespace an ordinary one.
fn finish(target: &Target<'_>, term: &mut Term, ended: &[i64]) -> Result<()> {
    for &id in ended {
        leases::revoke(target, id)?;
    }
    // The new term lets the fence cover the attempts of this run whose responses were lost.
    term.renew()?;
    term.fence()?;
    term.finish().map(drop)
}
