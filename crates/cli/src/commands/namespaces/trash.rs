//! The commands that move namespaces to the trash, list them, bring them back and delete them.

use std::io;

use anyhow::{Result, ensure};
use clap::Args;
use ringwood_api::error::Code;
use ringwood_api::json::{DroppedNamespace, UndropBody};
use ringwood_cli_core::client::Client;
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_cli_core::ui::{confirm, human};
use ringwood_client::blocking::Wait as _;
use serde_json::json;

/// Arguments of `namespace drop`.
#[derive(Args, Debug)]
pub(crate) struct DropNamespace {
    /// Name of the namespace.
    name: String,
    /// Delete the keys at once, instead of keeping them in the trash.
    #[arg(long)]
    purge: bool,
    /// Skip the confirmation prompt.
    #[arg(short, long)]
    yes: bool,
}

/// Arguments of `namespace undrop`.
#[derive(Args, Debug)]
pub(crate) struct Undrop {
    /// Name that the namespace had.
    name: String,
    /// Give the namespace another name.
    #[arg(long = "as", value_name = "NEW")]
    new_name: Option<String>,
    /// Entry to bring back, from `namespace list --dropped`. The default is the newest with the name.
    #[arg(long)]
    id: Option<u32>,
    /// If a namespace has the name, move that one to the trash and revoke its tokens. Asks for
    /// confirmation on a terminal and requires --yes otherwise.
    #[arg(long)]
    replace: bool,
    /// Pass the tokens of the replaced namespace to the one that returns, instead of revoking them.
    #[arg(long, requires = "replace")]
    keep_tokens: bool,
    /// Skip the confirmation prompt.
    #[arg(short, long)]
    yes: bool,
}

/// Arguments of `namespace purge`.
#[derive(Args, Debug)]
pub(crate) struct Purge {
    /// Name that the namespace had.
    #[arg(required_unless_present = "all")]
    name: Option<String>,
    /// Delete only this entry, from `namespace list --dropped`. The default is all with the name.
    #[arg(long)]
    id: Option<u32>,
    /// Empty the whole trash.
    #[arg(long, conflicts_with_all = ["name", "id"])]
    all: bool,
    /// Skip the confirmation prompt.
    #[arg(short, long)]
    yes: bool,
}

impl DropNamespace {
    /// Asks for confirmation, and says whether the drop can be undone.
    fn confirm(&self, client: &Client) -> Result<bool> {
        let name = &self.name;
        let trash = (!self.purge).then(|| client.admin().trash().wait());
        let listed = trash.as_ref().and_then(|trash| trash.as_ref().ok());
        let shortage = listed.and_then(|trash| shortage(&trash.short_of_space));
        let (verb, undo) = match trash {
            _ if shortage.is_some() => ("permanently delete", shortage.as_deref().unwrap_or("")),
            Some(Ok(trash)) if !trash.period.0.is_zero() => (
                "drop",
                "`ringwood namespace undrop` can bring the keys back from the trash",
            ),
            Some(Err(_)) => ("drop", "this cannot be undone unless the trash is on"),
            Some(Ok(_)) => (
                "permanently delete",
                "the trash is off, so this cannot be undone",
            ),
            None => ("permanently delete", "--purge cannot be undone"),
        };
        let question = format!("{undo}; {verb} namespace {name} with all its keys and tokens?");
        let refused = format!(
            "dropping namespace {name} removes all its keys and revokes its tokens; {undo}; nothing was dropped"
        );
        confirm::ask(&question, &refused)
    }

    pub(super) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let name = &self.name;
        if !self.yes && !self.confirm(client)? {
            output::info(format, "nothing was dropped");
            return Ok(Outcome::Error);
        }
        let admin = client.admin();
        let call = if self.purge {
            admin.drop_and_purge_namespace(name)
        } else {
            admin.drop_namespace(name)
        };
        let dropped = call.wait()?;
        if let Some(shortage) = shortage(&dropped.short_of_space) {
            output::warn(format, &shortage);
        }
        if format == Format::Json {
            output::json(&mut io::stdout(), &dropped)?;
            return Ok(Outcome::Done);
        }
        output::note(
            format,
            format_args!("dropped namespace {name} with all its keys and tokens"),
        );
        if let Some(until) = dropped.kept_until.map(human::timestamp) {
            output::note(
                format,
                format_args!(
                    "`ringwood namespace undrop {name}` brings the keys back, at most until {until}"
                ),
            );
        }
        Ok(Outcome::Done)
    }
}

impl Undrop {
    pub(super) fn run(self, client: &Client, format: Format) -> Result<()> {
        if self.replace
            && let Ok(trash) = client.admin().trash().wait()
            && let Some(shortage) = shortage(&trash.short_of_space)
        {
            output::warn(format, &shortage);
        }
        if self.replace && !self.yes {
            let name = self.new_name.as_ref().unwrap_or(&self.name);
            let mut effect = format!("--replace drops the present namespace {name}");
            if !self.keep_tokens {
                effect += ", and without --keep-tokens revokes its tokens";
            }
            ensure!(
                confirm::ask(&format!("{effect}. Continue?"), &effect)?,
                "nothing was changed"
            );
        }
        let body = UndropBody {
            id: self.id,
            new_name: self.new_name,
            replace: self.replace,
            keep_tokens: self.keep_tokens,
        };
        let call = client.admin().undrop_namespace(&self.name, &body);
        super::report(&call.with_json().wait()?, "brought back", format)
    }
}

impl Purge {
    pub(super) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let subject = match (&self.name, self.id) {
            (Some(name), Some(id)) => format!("the dropped namespace {name} with the id {id}"),
            (Some(name), None) => format!("every dropped namespace called {name}"),
            (None, _) => "all dropped namespaces".to_owned(),
        };
        let refused = format!("this permanently deletes {subject}; nothing was deleted");
        if !self.yes && !confirm::ask(&format!("permanently delete {subject}?"), &refused)? {
            output::info(format, "nothing was deleted");
            return Ok(Outcome::Error);
        }
        let admin = client.admin();
        let mut purged = match (&self.name, self.id) {
            (Some(name), Some(id)) => admin.purge_entry(name, id).wait()?.purged,
            (Some(name), None) => admin.purge_namespace(name).wait()?.purged,
            (None, _) => Vec::new(),
        };
        if self.all {
            for one in admin.trash().wait()?.namespaces.iter().rev() {
                match admin.purge_entry(&one.name, one.id).wait() {
                    // The entry has left the trash in the meantime.
                    Err(error) if error.is(Code::NamespaceNotFound) => {}
                    reply => purged.extend(reply?.purged),
                }
            }
        }
        match format {
            Format::Json => output::json(&mut io::stdout(), &json!({ "purged": purged }))?,
            Format::Table => output::note(format, format_args!("deleted {subject}")),
        }
        Ok(Outcome::Done)
    }
}

/// Prints the namespaces in the trash, newest first.
pub(super) fn list(client: &Client, format: Format) -> Result<()> {
    let trash = client.admin().trash().with_json().wait()?;
    if let Some(shortage) = shortage(&trash.short_of_space) {
        output::warn(format, &shortage);
    }
    if format == Format::Json || !trash.namespaces.is_empty() {
        output::show(format, &trash, |trash| {
            trash.namespaces.iter().map(row).collect()
        })?;
    } else if trash.period.0.is_zero() {
        output::note(
            format,
            "the trash is off; `ringwood cluster settings --trash-period 1d` turns it on",
        );
    } else {
        output::note(format, "the trash is empty");
    }
    Ok(())
}

/// Explains that the trash makes no promise, unless no node is short of space.
fn shortage(nodes: &[String]) -> Option<String> {
    let names = output::single_line(&nodes.join(", "));
    (!nodes.is_empty()).then(|| {
        format!("disk space is short on {names}, so the trash can delete dropped keys at once")
    })
}

fn row(one: &DroppedNamespace) -> Vec<String> {
    let verb = if one.cause == "restore" {
        "overwritten"
    } else {
        "dropped"
    };
    let mut cells = vec![
        output::printable(one.name.as_bytes()),
        format!("id {}", one.id),
        output::printable(one.mode.as_bytes()),
        format!("{verb} {}", human::timestamp(one.dropped_at)),
        format!("kept until {}", human::timestamp(one.kept_until)),
    ];
    if let Some((keys, bytes)) = one.keys.zip(one.bytes) {
        cells.extend(super::size_cells(keys, bytes));
    }
    cells
}
