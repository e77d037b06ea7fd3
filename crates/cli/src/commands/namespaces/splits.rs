//! The command `namespace split`, and the messages about shards that split.

use std::io;

use anyhow::Result;
use ringwood_api::json::{Policy, SplitReply};
use ringwood_cli_core::client::Client;
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::ui::obstacles::Obstacles;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_cli_core::ui::{confirm, human};
use ringwood_client::blocking::Wait as _;
use serde_json::json;

/// Runs `namespace split`.
pub(super) fn run(client: &Client, name: &str, format: Format) -> Result<Outcome> {
    output::note(
        format,
        "splitting; `ringwood cluster shards` shows the progress",
    );
    let mut obstacles = Obstacles::new(format);
    let on_step = |step: &SplitReply| {
        // While a split runs, the others wait for their turn.
        let waiting = step.waiting.iter().filter(|_| step.running.is_empty());
        obstacles.update(
            waiting
                .map(|one| format!("shard {} is waiting: {}", one.shard, one.reason))
                .collect(),
        );
    };
    let outcome = client.admin().split_namespace(name, on_step).wait()?;
    let (shards, skipped) = (outcome.shards, outcome.skipped);
    match format {
        Format::Json => {
            let reply = json!({ "name": name, "shards": shards, "skipped": skipped });
            output::json(&mut io::stdout(), &reply)?;
        }
        Format::Table => {
            for (shard, reason) in &skipped {
                output::warn(format, &format!("shard {shard} was not split: {reason}"));
            }
            let noun = if shards == 1 { "shard" } else { "shards" };
            output::info(format, format_args!("namespace {name} has {shards} {noun}"));
        }
    }
    Ok(if skipped.is_empty() {
        Outcome::Done
    } else {
        Outcome::Error
    })
}

/// Asks whether a namespace with fixed shards shall be converted.
pub(super) fn confirm_conversion(name: &str) -> Result<bool> {
    let effect = format!(
        "with --shards auto, each new lease and transaction with `else` in namespace {name} is \
         limited to the keys of one routing group, a lease needs `for_key`, and this cannot be undone"
    );
    confirm::ask(
        &format!("{effect}; continue?"),
        &format!("{effect}; nothing was changed"),
    )
}

/// Describes how the shards of a namespace split, unless they are fixed.
pub(super) fn describe(policy: &Policy) -> Option<String> {
    let mut text = format!(
        "splits by {}",
        policy.partitioning.as_deref().unwrap_or("hash")
    );
    text.extend(
        policy
            .split_bytes
            .map(|bytes| format!(" above {}", human::bytes(bytes))),
    );
    text.extend(
        policy
            .shards_max
            .map(|count| format!(" into at most {count}")),
    );
    (policy.auto_split == Some(true)).then_some(text)
}
