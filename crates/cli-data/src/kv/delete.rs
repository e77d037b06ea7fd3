//! The `delete` command, for named keys and for all keys with a prefix.
//!
//! A delete by prefix scans the keys page by page and deletes each page in batches. It is not
//! atomic, so it reports how many deletes the server acknowledged, also if it stops early.

use std::collections::VecDeque;
use std::io::{self, IsTerminal};
use std::time::Duration;

use anyhow::{Result, bail};
use clap::{ArgGroup, Args};
use ringwood_api::error::Code;
use ringwood_api::json::KeyText;
use ringwood_cli_core::client::{Client, ClientError, ErrorExt, batch_capacity, len_in_batch};
use ringwood_cli_core::interrupt::Interrupts;
use ringwood_cli_core::outcome::{Outcome, UsageError};
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_cli_core::ui::{confirm, human};
use ringwood_client::CausalContext;
use ringwood_client::blocking::Wait;
use serde_json::{Value, json};

use super::display::{namespace_label, quoted, warn_of_pattern};
use super::scan;
use crate::idempotency::IdempotencyArgs;

/// Batches in a row that may delete nothing because the server is busy, and the pause after each.
const ATTEMPTS: u32 = 15;
const PAUSE: Duration = Duration::from_millis(200);

/// Delete keys.
///
/// With --prefix or --all, the command asks for confirmation on a terminal and requires --yes
/// otherwise. It reports the number of keys that it deleted. Keys that are written meanwhile may
/// remain.
///
/// Counters and sets have namespaces of their own. Delete them with `counter delete` and `set delete`.
#[derive(Args, Debug)]
#[command(
    group = ArgGroup::new("selection").required(true).args(["keys", "prefix", "all"]),
    after_help = "\
Examples:
  ringwood delete greeting photos/1
  ringwood delete --prefix session/ --yes"
)]
pub struct Delete {
    /// Keys to delete. A missing key is not an error.
    keys: Vec<String>,
    /// Delete all keys with this prefix, which must not be empty.
    #[arg(long)]
    prefix: Option<String>,
    /// Delete all keys of the namespace, unless it is protected.
    #[arg(long)]
    all: bool,
    /// Skip the confirmation prompt.
    #[arg(short, long)]
    yes: bool,
    /// Causal context from a read of the key. Values written after that read are kept.
    #[arg(long, conflicts_with_all = ["prefix", "all"])]
    context: Option<String>,
    /// Delete one key only if it still has this revision from `get -o json`, and otherwise exit with
    /// 4. Needs a strong namespace.
    #[arg(long, value_name = "REVISION", conflicts_with_all = ["prefix", "all"])]
    if_revision: Option<u64>,
    #[command(flatten)]
    idempotency: IdempotencyArgs,
}

impl Delete {
    /// Deletes the selected keys in order.
    ///
    /// # Errors
    /// If a request fails. The named keys before the failed one are deleted.
    pub fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        if self.idempotency.is_given() && self.keys.len() != 1 {
            let usage =
                UsageError::new("--idempotency-key applies to one key; nothing was deleted");
            let help = "use `ringwood txn` to delete several keys only once";
            return Err(usage.with_help(help).into());
        }
        match self.prefix.as_deref() {
            // An unset variable in a script must not select the whole namespace.
            Some("") => Err(UsageError::new("the prefix is empty; nothing was deleted")
                .with_help("use --all to delete all keys of the namespace")
                .into()),
            Some(prefix) => self.delete_prefix(client, prefix, format),
            None if self.all => {
                check_unprotected(client)?;
                self.delete_prefix(client, "", format)
            }
            None => self.delete_keys(client, format),
        }
    }

    fn delete_keys(&self, client: &Client, format: Format) -> Result<Outcome> {
        if self.if_revision.is_some() && self.keys.len() > 1 {
            let usage = UsageError::new("--if-revision applies to one key; nothing was deleted");
            let help = "use `ringwood txn` to delete several keys conditionally";
            return Err(usage.with_help(help).into());
        }
        let idempotency_key = self.idempotency.key(client)?;
        for key in &self.keys {
            let mut delete = client.data().delete(key);
            delete = delete.context(self.context.as_ref().map(CausalContext::new));
            if let Some(revision) = self.if_revision {
                delete = delete.if_revision(revision);
            }
            if let Some(key) = idempotency_key {
                delete = delete.idempotency_key(key);
            }
            delete.wait()?;
            let (name, namespace) = (quoted(key.as_bytes()), namespace_label(client));
            output::note(format, format_args!("deleted {name} in {namespace}"));
            // A script gets no confirmation either, and must not pay for the additional reads.
            if client.chosen_namespace().is_none() && io::stderr().is_terminal() {
                warn_of_namesakes(client, key, format);
            }
            if format == Format::Json {
                let deleted = json!({ "key": key, "status": "deleted" });
                output::json(&mut io::stdout(), &deleted)?;
            }
        }
        Ok(Outcome::Done)
    }

    fn delete_prefix(&self, client: &Client, prefix: &str, format: Format) -> Result<Outcome> {
        let namespace = namespace_label(client);
        let scope = match prefix {
            "" => format!("in {namespace}"),
            _ => format!(
                "with the prefix {} in {namespace}",
                quoted(prefix.as_bytes())
            ),
        };
        if !self.yes {
            let refused = format!("this would delete all keys {scope}; nothing was deleted");
            if !confirm::is_possible() {
                return Err(confirm::missing(&refused).into());
            }
            let count = scan::count(client, &scan::keys_under(prefix))?;
            if count == 0 {
                Tally::default().report(prefix, &scope, format)?;
                warn_of_pattern(format, prefix);
                return Ok(Outcome::Done);
            }
            if !confirm::ask(&format!("delete {} {scope}?", keys(count)), &refused)? {
                output::info(format, "nothing was deleted");
                return Ok(Outcome::Error);
            }
        }
        let mut deletion = Deletion {
            client,
            interrupts: Interrupts::listen()?,
            tally: Tally::default(),
            items_max: usize::MAX,
        };
        match (deletion.run(prefix), deletion.tally) {
            (Ok(()), tally) => {
                tally.report(prefix, &scope, format)?;
                if tally.deleted == 0 {
                    warn_of_pattern(format, prefix);
                }
                Ok(Outcome::Done)
            }
            (Err(error), tally) if tally == Tally::default() => {
                Err(error.context("nothing was deleted"))
            }
            (Err(error), tally) => {
                tally.report(prefix, &scope, format)?;
                let error = error.context("keys may remain, so repeat the command");
                if tally.deleted == 0 {
                    return Err(error);
                }
                output::error(format, &error);
                Ok(Outcome::Partial)
            }
        }
    }
}

/// Warns if a counter or a set is named `key`, because a delete in the default namespace leaves it.
fn warn_of_namesakes(client: &Client, key: &str, format: Format) {
    // Naming a namespace keeps these reads from creating it. A failed read only costs the warning.
    let has_counter = (client.in_namespace("counters"))
        .is_ok_and(|other| matches!(other.data().counter(key).get().wait(), Ok(Some(_))));
    let has_set = client.in_namespace("sets").is_ok_and(|other| {
        let page = other.data().set(key).page(Some(1), None).wait();
        page.is_ok_and(|page| !page.elements.is_empty())
    });
    let name = quoted(key.as_bytes());
    for (kind, _) in [("counter", has_counter), ("set", has_set)]
        .iter()
        .filter(|one| one.1)
    {
        let warning = format!("the {kind} {name} remains; `ringwood {kind} delete` deletes it");
        output::warn(format, &warning);
    }
}

/// Refuses `--all` in a protected namespace. The server cannot, because it sees only named keys.
fn check_unprotected(client: &Client) -> Result<(), ClientError> {
    let namespace = client.admin().namespace(client.namespace()).wait()?;
    if namespace.policy.protected != Some(true) {
        return Ok(());
    }
    let name = namespace.name;
    let refusal = format!(
        "namespace {name:?} is protected, so it cannot be emptied; an administrator can lift the \
         protection with `ringwood namespace set {name} --protected false`"
    );
    Err(ClientError::new(Code::NamespaceProtected, &refusal))
}

/// The results of a delete by prefix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Tally {
    /// Deletes that the server acknowledged.
    deleted: u64,
    /// Deletes that failed and may still have been applied.
    unknown: u64,
}

impl Tally {
    fn report(self, prefix: &str, scope: &str, format: Format) -> io::Result<()> {
        let Self { deleted, unknown } = self;
        if format == Format::Json {
            let tally = json!({ "prefix": prefix, "deleted": deleted, "unknown": unknown });
            return output::json(&mut io::stdout(), &tally);
        }
        let unknown = match unknown {
            0 => String::new(),
            _ => format!("; the outcome is unknown for {}", keys(unknown)),
        };
        output::text(format_args!("deleted {} {scope}{unknown}\n", keys(deleted)))
    }
}

/// A delete by prefix in progress.
struct Deletion<'a> {
    client: &'a Client,
    /// Ctrl-C stops the deletion between two batches, so that the tally stays exact.
    interrupts: Interrupts,
    tally: Tally,
    /// Shrinks if a batch is too large. In a namespace that keeps versions, the deleted values count too.
    items_max: usize,
}

impl Deletion<'_> {
    fn run(&mut self, prefix: &str) -> Result<()> {
        let range = scan::keys_under(prefix);
        let mut cursor = None;
        loop {
            let page = self.client.page(&range, cursor.as_deref())?;
            let items = page.items.into_iter().map(|entry| {
                let (key, key64) = (entry.key, entry.key64);
                let mut item = json!(KeyText { key, key64 });
                item["op"] = "delete".into();
                item
            });
            self.delete_page(items.collect())?;
            cursor = page.cursor;
            if cursor.is_none() {
                return Ok(());
            }
        }
    }

    /// Sends the items in batches. Items that a busy server did not apply are sent again.
    fn delete_page(&mut self, mut pending: VecDeque<Value>) -> Result<()> {
        let limits = self.client.limits()?;
        let (mut pause, mut attempts) = (Duration::ZERO, 0);
        while !pending.is_empty() {
            if self.interrupts.wait(pause) {
                bail!("interrupted");
            }
            let mut len = 0;
            let fitting = pending.iter().take(limits.batch_items).take_while(|item| {
                len += len_in_batch(item);
                len <= batch_capacity(&limits)
            });
            let count = fitting.count().clamp(1, self.items_max);
            let before = self.tally.deleted;
            let busy = self.delete_batch(pending.drain(..count).collect(), &mut pending)?;
            attempts = match self.tally.deleted > before {
                true => 0,
                false => attempts + 1,
            };
            pause = match busy {
                Some(error) if attempts >= ATTEMPTS => return Err(error),
                Some(_) => PAUSE,
                None => Duration::ZERO,
            };
        }
        Ok(())
    }

    /// Sends one batch and counts its results. If items can be retried, appends them to `pending`
    /// and returns their error.
    fn delete_batch(
        &mut self,
        batch: Vec<Value>,
        pending: &mut VecDeque<Value>,
    ) -> Result<Option<anyhow::Error>> {
        let half = batch.len() / 2;
        let must_shrink = |error: &ClientError| half > 0 && error.is(Code::TransactionTooLarge);
        let report = match self.client.batch(&batch.iter().collect::<Vec<_>>()) {
            Ok(report) => report,
            Err(error) if !error.had_no_effect() => {
                self.tally.unknown += batch.len() as u64;
                return Err(error.into());
            }
            Err(error) if must_shrink(&error) => {
                self.items_max = half;
                pending.extend(batch);
                return Ok(None);
            }
            Err(error) if error.is_worth_waiting() => {
                pending.extend(batch);
                return Ok(Some(error.into()));
            }
            Err(error) => return Err(error.into()),
        };
        let (mut busy, mut fatal) = (None, None);
        for (item, result) in batch.into_iter().zip(report.results) {
            if result.status == "deleted" {
                self.tally.deleted += 1;
                continue;
            }
            let error = ClientError::of_batch_item(&result.json);
            if !error.had_no_effect() {
                self.tally.unknown += 1;
                fatal = Some(error);
            } else if must_shrink(&error) {
                self.items_max = half;
                pending.push_back(item);
            } else if error.is_worth_waiting() {
                pending.push_back(item);
                busy = Some(error.into());
            } else {
                fatal = Some(error);
            }
        }
        fatal.map_or(Ok(busy), |error| Err(error.into()))
    }
}

/// Formats a number of keys.
pub(super) fn keys(count: u64) -> String {
    match count {
        1 => "1 key".to_owned(),
        _ => format!("{} keys", human::count(count)),
    }
}
