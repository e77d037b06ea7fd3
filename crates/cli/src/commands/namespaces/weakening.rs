//! Asks for confirmation before `namespace set` weakens a policy.
//!
//! Scripts tune caches and TTLs routinely. They therefore need `--yes` only for an eviction quota so far
//! below the size of the namespace that it probably lacks its unit, and for deleting past versions.

use anyhow::Result;
use ringwood_cli_core::client::Client;
use ringwood_cli_core::ui::{confirm, human};
use ringwood_client::blocking::Wait as _;
use ringwood_node::{Policy, Weakening};
use serde_json::{Map, Value};

/// A script needs `--yes` if the namespace is more than this many times as large as its new quota.
const SHRINKAGE_MAX: u64 = 10;

/// Returns whether `change` may be sent. The server explains a change that is invalid or forbidden.
pub(super) fn confirm(client: &Client, name: &str, change: &Map<String, Value>) -> Result<bool> {
    let may_evict = change
        .keys()
        .any(|field| field == "bytes_max" || field.starts_with("evict"));
    if !may_evict && !change.contains_key("keep_versions_seconds") && !confirm::is_possible() {
        return Ok(true);
    }
    let old = current_policy(client, name)?;
    let change = serde_json::from_value(Value::Object(change.clone())).ok();
    let Some(new) = change.and_then(|change| old.updated(&change).ok()) else {
        return Ok(true);
    };
    let weakenings = old.weakenings(&new);
    if weakenings.is_empty() || old.protected {
        return Ok(true);
    }
    let mut effect = format!(
        "namespace {name} would be {}",
        Weakening::describe(&weakenings)
    );
    let mut must_ask = confirm::is_possible() || weakenings.contains(&Weakening::Versions);
    if let Some(quota) = new.cache_bytes()
        && weakenings.contains(&Weakening::Eviction)
    {
        effect += &format!(": its quota would be {}", human::bytes(quota));
        let sizes = client.sizes().unwrap_or_default();
        let size = sizes.iter().find(|size| size.namespace == name);
        effect += &match size {
            Some(size) => format!(", and it holds about {}", human::bytes(size.bytes)),
            None => ", and its size is unknown".to_owned(),
        };
        must_ask |= size.is_none_or(|size| size.bytes / SHRINKAGE_MAX > quota);
    }
    let refused = format!("{effect}; nothing was changed");
    Ok(!must_ask || confirm::ask(&format!("{effect}. Continue?"), &refused)?)
}

/// Fetches a policy in its stored form, without the fields that only a newer server knows.
fn current_policy(client: &Client, name: &str) -> Result<Policy> {
    let reply = client.admin().namespace(name).with_json().wait()?;
    let fields = Policy::FIELDS
        .iter()
        .filter(|field| field.name != "replicas");
    let known = fields
        .filter_map(|field| Some((field.name, reply.json["policy"].get(field.name)?.clone())));
    Ok(serde_json::from_value(known.collect())?)
}
