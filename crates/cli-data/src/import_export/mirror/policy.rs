//! The policy of a destination: creates it from the source's, keeps it equal, and finds its gaps.
//!
//! A *gap* is a setting with which the destination would treat the source's clients differently after
//! it has taken over.

use anyhow::{Context, Result};
use ringwood_api::error::Code;
use ringwood_api::json::Policy;
use ringwood_cli_core::client::Client;
use ringwood_cli_core::retry::Retry;
use ringwood_client::blocking::Wait;
use serde_json::{Map, Value, json};

use crate::import_export::kind::Kind;

/// The window of a feed that a command turns on: one day, which outlasts most outages.
const KEEP_CHANGES_SECONDS: u64 = 86_400;

/// The fields that can change, and that only one mode has.
const STRONG_ONLY: [&str; 7] = [
    "auto_split",
    "shards_max",
    "split_bytes",
    "history_seconds",
    "keep_versions_seconds",
    "evict",
    "evict_volatile",
];
const EVENTUAL_ONLY: [&str; 2] = ["write_consistency", "sloppy"];

/// The fields that a change can clear with `null`.
const OPTIONAL: [&str; 8] = [
    "keep_changes_seconds",
    "keep_versions_seconds",
    "default_ttl",
    "read_consistency",
    "write_consistency",
    "value_len_max",
    "requests_per_second",
    "bytes_max",
];
/// The fields that a policy omits while they are `false`.
const SWITCHES: [&str; 4] = ["sloppy", "evict", "evict_volatile", "protected"];
/// The fields that a change can set, but not clear.
const SETTABLE: [&str; 5] = [
    "durability",
    "history_seconds",
    "auto_split",
    "shards_max",
    "split_bytes",
];

/// Creates the client's namespace with the policy of a `source`, unless it exists. With the source's `tenant`,
/// it gets the copies of the source's Redis functions.
pub(super) fn create_like(
    to: &Client,
    source: &Policy,
    tenant: Option<&str>,
    retry: &Retry,
) -> Result<()> {
    let name = to.namespace();
    let mut fields = json!(source);
    // Each cluster has its own replication factor.
    fields
        .as_object_mut()
        .and_then(|fields| fields.remove("replicas"));
    let body = json!({ "name": name, "policy": fields, "tenant": tenant });
    match retry.run(|| to.admin().create_namespace(&body).wait()) {
        Err(error) if !error.is(Code::NamespaceExists) => {
            Err(error).with_context(|| format!("cannot create the destination {name}"))
        }
        _ => Ok(()),
    }
}

/// Sets the window of the change feed of a namespace without `--keep-changes`. Returns whether it did. A strong
/// namespace would otherwise keep its changes only for its history, which few outages fit into.
pub(super) fn keep_changes(client: &Client, policy: &Policy, retry: &Retry) -> Result<bool> {
    if policy.keep_changes_seconds.is_some() {
        return Ok(false);
    }
    let name = client.namespace();
    let change = json!({ "keep_changes_seconds": KEEP_CHANGES_SECONDS });
    let changed = retry.run(|| client.admin().alter_namespace(name, &change).wait());
    changed
        .with_context(|| format!("{name} lacks --keep-changes, and this command cannot set it"))?;
    Ok(true)
}

/// Gives the client's namespace, whose policy is `present`, the settings of `source` that can change.
/// Returns the names of those that differed.
pub(super) fn copy_settings(
    to: &Client,
    source: &Policy,
    present: &Policy,
    retry: &Retry,
) -> Result<Vec<String>> {
    let change = changes(source, present);
    let changed = retry.run(|| to.admin().alter_namespace(to.namespace(), &change).wait());
    changed.context("cannot give the destination the policy of the source")?;
    Ok(Vec::from_iter(change.into_iter().map(|(name, _)| name)))
}

/// Returns whether [`copy_settings`] would change anything.
pub(super) fn can_copy_settings(source: &Policy, present: &Policy) -> bool {
    !changes(source, present).is_empty()
}

/// Returns whether two policies differ in a setting that is fixed at creation.
pub(super) fn differ_for_good(one: &Policy, other: &Policy) -> bool {
    let fixed = |policy: &Policy| {
        json!([
            policy.mode,
            policy.conflicts,
            policy.routing,
            policy.partitioning,
            policy.shards
        ])
    };
    fixed(one) != fixed(other)
}

/// Describes the gaps in the settings that are fixed at creation.
pub(super) fn fixed_gaps(source: &Policy, copy: &Policy) -> Vec<String> {
    let mut gaps = Vec::new();
    let kinds = [source, copy].map(|policy| Kind::of(&policy.conflicts));
    // A strong namespace holds the totals of counters, but refuses their requests.
    let needs_its_mode = source.mode == "strong" || kinds[0] == Kind::Counters;
    if needs_its_mode && copy.mode != source.mode {
        gaps.push(gap("--mode", Some(&source.mode), Some(&copy.mode)));
    }
    if kinds == [Kind::Values, Kind::Siblings] {
        gaps.push(gap(
            "--conflicts",
            Some(&source.conflicts),
            Some(&copy.conflicts),
        ));
    }
    if source.routing != copy.routing {
        gaps.push(gap("--routing", Some(&source.routing), Some(&copy.routing)));
    }
    gaps
}

/// Describes all gaps of the policy `copy`.
pub(super) fn gaps(source: &Policy, copy: &Policy) -> Vec<String> {
    let mut gaps = fixed_gaps(source, copy);
    if source.default_ttl != copy.default_ttl {
        gaps.push(gap("--default-ttl", source.default_ttl, copy.default_ttl));
    }
    let limits = [
        ("--value-len-max", source.value_len_max, copy.value_len_max),
        ("--bytes-max", source.bytes_max, copy.bytes_max),
        (
            "--requests-per-second",
            source.requests_per_second,
            copy.requests_per_second,
        ),
    ];
    for (option, own, other) in limits {
        // A higher limit accepts all that the source does, and still protects the cluster.
        if own != other && own.is_none_or(|own| other.is_none_or(|other| other < own)) {
            gaps.push(gap(option, own, other));
        }
    }
    if copy.mode == "strong" {
        let (own, other) = (source.keep_versions_seconds, copy.keep_versions_seconds);
        if other < own {
            gaps.push(gap("--keep-versions", own, other));
        }
        if source.evict == Some(true) && copy.evict != Some(true) {
            gaps.push(gap("--evict", Some(true), Some(false)));
        }
    }
    if source.durability != copy.durability && copy.durability == "buffered" {
        gaps.push(gap(
            "--durability",
            Some(&source.durability),
            Some(&copy.durability),
        ));
    }
    let levels = [
        (
            "--read-consistency",
            &source.read_consistency,
            &copy.read_consistency,
        ),
        (
            "--write-consistency",
            &source.write_consistency,
            &copy.write_consistency,
        ),
    ];
    for (option, own, other) in levels {
        if own != other && other.as_deref() == Some("one") {
            gaps.push(gap(option, own.as_ref(), other.as_ref()));
        }
    }
    gaps
}

pub(super) fn describe_gaps(gaps: &[String]) -> String {
    format!(
        "the destination could not take over, because it has {}",
        gaps.join(", and ")
    )
}

fn gap<T: ToString>(option: &str, own: Option<T>, other: Option<T>) -> String {
    let [own, other] =
        [own, other].map(|value| value.map_or("none".to_owned(), |value| value.to_string()));
    format!("{option} {other} instead of {own}")
}

fn applies(field: &str, mode: &str) -> bool {
    match mode {
        "strong" => !EVENTUAL_ONLY.contains(&field),
        _ => !STRONG_ONLY.contains(&field),
    }
}

/// Returns the change that gives the policy `present` the settings of `source`.
fn changes(source: &Policy, present: &Policy) -> Map<String, Value> {
    let (wanted, found) = (json!(source), json!(present));
    let mut change = Map::new();
    for name in OPTIONAL.into_iter().chain(SWITCHES).chain(SETTABLE) {
        if wanted[name] == found[name]
            || !applies(name, &source.mode)
            || !applies(name, &present.mode)
        {
            continue;
        }
        match &wanted[name] {
            Value::Null if SWITCHES.contains(&name) => change.insert(name.to_owned(), false.into()),
            Value::Null if SETTABLE.contains(&name) => None,
            value => change.insert(name.to_owned(), value.clone()),
        };
    }
    change
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(fields: &Value) -> Policy {
        serde_json::from_value(fields.clone()).unwrap()
    }

    #[test]
    fn gaps_compare_values_and_only_the_weaker_direction() {
        for (source, copy, expected) in [
            (
                json!({"mode": "strong"}),
                json!({"mode": "eventual"}),
                "--mode eventual instead of strong",
            ),
            (json!({"mode": "eventual"}), json!({"mode": "strong"}), ""),
            (
                json!({"mode": "eventual", "conflicts": "pn-counter"}),
                json!({"mode": "strong"}),
                "--mode strong instead of eventual",
            ),
            (
                json!({"default_ttl": 60}),
                json!({"default_ttl": 90}),
                "--default-ttl 90 instead of 60",
            ),
            (
                json!({}),
                json!({"default_ttl": 90}),
                "--default-ttl 90 instead of none",
            ),
            (
                json!({"bytes_max": 9}),
                json!({"bytes_max": 8}),
                "--bytes-max 8 instead of 9",
            ),
            (
                json!({"bytes_max": 9}),
                json!({}),
                "--bytes-max none instead of 9",
            ),
            (json!({"bytes_max": 9}), json!({"bytes_max": 10}), ""),
            (
                json!({"routing": "braces"}),
                json!({"routing": "key"}),
                "--routing key instead of braces",
            ),
        ] {
            assert_eq!(gaps(&policy(&source), &policy(&copy)).concat(), expected);
        }
    }

    #[test]
    fn change_clears_what_it_can_and_skips_the_fields_of_another_mode() {
        let source = policy(&json!({"mode": "eventual", "sloppy": true, "bytes_max": 5}));
        let present =
            json!({"mode": "strong", "default_ttl": 9, "protected": true, "history_seconds": 300});
        let expected = json!({"bytes_max": 5, "default_ttl": null, "protected": false});
        assert_eq!(Value::Object(changes(&source, &policy(&present))), expected);
    }
}
