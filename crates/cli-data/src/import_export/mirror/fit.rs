//! Refuses a mirror before its first write if the destination cannot hold the source.

use anyhow::Result;
use ringwood_api::error::Code;
use ringwood_api::json::Feeder;
use ringwood_cli_core::client::split_siblings;
use ringwood_cli_core::outcome::UsageError;
use ringwood_cli_core::ui::human;
use ringwood_cli_core::ui::output::printable;

use super::side::{Kind, Side, key_of};
use crate::import_export::term::refusal;
use crate::import_export::values;

/// Checks that the destination's policy can represent the source's keys.
pub(super) fn check_policies(
    source: &Side,
    destination: &Side,
    newest_sibling: bool,
) -> Result<()> {
    let (from, to) = (source.kind(), destination.kind());
    let fits = match from {
        Kind::Values => matches!(to, Kind::Values | Kind::Siblings),
        Kind::Siblings => to == Kind::Siblings || to == Kind::Values && newest_sibling,
        Kind::Counters => to == Kind::Counters || destination.is_strong(),
        Kind::Sets => to == Kind::Sets,
    };
    if !fits || destination.only_grows() && !source.only_grows() {
        let create = match source.is_strong() {
            true => "--mode strong".to_owned(),
            false => format!("--conflicts {}", source.policy.conflicts),
        };
        let mut help =
            format!("create the destination with `ringwood namespace create NAME {create}`");
        if (from, to) == (Kind::Siblings, Kind::Values) {
            help += ", or pass --newest-sibling to keep one value of each key";
        }
        let what = format!("the keys of {}", describe(source));
        return Err(cannot_hold(destination, &what, help));
    }
    if destination.policy.evict == Some(true) && source.policy.evict != Some(true) {
        let help = "choose a destination that does not evict keys".to_owned();
        return Err(cannot_hold(
            destination,
            "a complete copy, because it is a cache",
            help,
        ));
    }
    Ok(())
}

/// Checks that `--replace` may delete the destination's keys. An empty destination gets keys later,
/// and a source that starts again would delete those.
pub(super) fn check_replace(destination: &Side) -> Result<()> {
    let name = destination.name();
    if destination.policy.protected == Some(true) {
        return Err(refusal(
            Code::NamespaceProtected,
            format!(
                "the destination {name} is protected, so --replace may not delete its keys; nothing was changed"
            ),
            "`ringwood namespace set NAME --protected=false` ends the protection",
        ));
    }
    Ok(())
}

/// Checks that the source's present keys fit. It scans them only if the destination has a lower limit.
pub(super) fn check_keys(source: &Side, destination: &Side, feeder: Feeder) -> Result<()> {
    let len_max = value_len_max(destination)?;
    let own_quota = source.policy.bytes_max.unwrap_or(u64::MAX);
    let quota = (destination.policy.bytes_max).filter(|&quota| quota < own_quota);
    let reads_values = len_max < value_len_max(source)? || quota.is_some();
    if !reads_values && (destination.is_strong() || !source.is_strong()) {
        return Ok(());
    }
    let (mut scan, mut total) = (source.scan(!reads_values, None), 0);
    while let Some(page) = scan.next_page()? {
        for value in page.into_iter().flat_map(split_siblings) {
            let key = key_of(&value)?;
            let len = (value.size).unwrap_or_else(|| values::len(&value).unwrap_or(0) as u64);
            total += key.len() as u64 + len;
            let (what, help) = if let Some(kind) =
                value.collection.filter(|_| !destination.is_strong())
            {
                let what = format!("the Redis {kind} {}", printable(&key));
                let help = match feeder {
                    Feeder::ModeChange => "delete the Redis collections, and repeat the command",
                    _ => "choose a strong destination, or select other keys with --prefix",
                };
                (what, help.to_owned())
            } else if len > len_max {
                let what = format!(
                    "the value of {}, which has {}",
                    printable(&key),
                    human::bytes(len)
                );
                (
                    what,
                    format!(
                        "raise its limit for values, which is {}",
                        human::bytes(len_max)
                    ),
                )
            } else if let Some(quota) = quota.filter(|&quota| total > quota) {
                let what = format!("the source within its quota of {}", human::bytes(quota));
                (
                    what,
                    "raise the quota with `ringwood namespace set NAME --bytes-max SIZE`"
                        .to_owned(),
                )
            } else {
                continue;
            };
            return Err(cannot_hold(destination, &what, help));
        }
    }
    Ok(())
}

fn value_len_max(side: &Side) -> Result<u64> {
    let limits = side.retry.run(|| side.client.limits())?;
    let of_node = limits.object_len.max(limits.value_len as u64);
    Ok(of_node.min(side.policy.value_len_max.unwrap_or(u64::MAX)))
}

fn describe(side: &Side) -> String {
    match side.is_strong() {
        true => format!("{} (strong)", side.name()),
        false => format!("{} ({})", side.name(), side.policy.conflicts),
    }
}

fn cannot_hold(destination: &Side, what: &str, help: String) -> anyhow::Error {
    let destination = describe(destination);
    let message = format!("the destination {destination} cannot hold {what}; nothing was changed");
    UsageError::new(message).with_help(help).into()
}
