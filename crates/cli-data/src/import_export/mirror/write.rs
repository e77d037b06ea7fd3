//! Gives keys of the destination the state that they have in the source.
//!
//! Every write sets a state and is safe to repeat, also for counters and siblings. A put of a counter sets
//! its total. The puts of a key's siblings share the context of the destination's present values, so
//! together they replace exactly those.

use std::collections::{BTreeMap, BTreeSet};
use std::time::UNIX_EPOCH;

use anyhow::{Context, Result, bail};
use ringwood_api::json::EntryReply;
use ringwood_cli_core::client::split_siblings;
use ringwood_cli_core::ui::output::Format;
use ringwood_client::blocking::Wait;
use ringwood_client::request::{BatchItem, ItemResult};
use serde_json::Value;

use super::link::Link;
use super::side::{Kind, refused};
use crate::import_export::large::Upload;
use crate::import_export::put_item::PutItem;
use crate::import_export::summary::Summary;
use crate::import_export::values;
use crate::import_export::window::Window;

/// The number of parallel requests to the destination.
const CONCURRENCY: usize = 4;
/// The number of keys whose contexts one request reads. Its response also has their values.
const CONTEXTS_PER_REQUEST: usize = 100;
/// How often a key is written if its large value keeps vanishing: for the listed value, for a successor,
/// and for the expiry of that successor. Any later value has an event of its own.
const ATTEMPTS: usize = 3;

/// The states of keys in the source. `None` stands for a missing key.
pub(super) type States = BTreeMap<Vec<u8>, Option<EntryReply>>;

impl Link {
    /// Returns the part of an entry that the mirror copies. A lease cannot move, and a lock without its
    /// lease would never be released.
    pub(super) fn copied_part(&self, entry: EntryReply) -> Option<EntryReply> {
        let is_leased = entry.lease.is_some();
        let keeps_one =
            self.source.kind() == Kind::Siblings && self.destination.kind() == Kind::Values;
        match (is_leased, keeps_one) {
            (true, _) => None,
            (false, true) => split_siblings(entry).into_iter().next(),
            (false, false) => Some(entry),
        }
    }

    /// Writes `states`, and returns once the destination has acknowledged all of them.
    pub(super) fn write(&mut self, mut states: States) -> Result<()> {
        for _ in 0..ATTEMPTS {
            if states.is_empty() {
                break;
            }
            // INVARIANT mirror-3: this protects the keys of a new namespace. The check before the next
            // store of the position covers a replacement during the writes.
            self.check_destination()?;
            // An expiry has no event in an eventual namespace, so the key would keep its old value.
            let vanished = self.send(states)?;
            states = self.present_states(vanished)?;
        }
        Ok(())
    }

    /// Reads the states that `keys` have in the source now.
    pub(super) fn present_states(&self, keys: impl IntoIterator<Item = Vec<u8>>) -> Result<States> {
        let mut states = States::new();
        for key in keys {
            let entry = self.source.read(&key).context("cannot read the source")?;
            states.insert(key, entry.and_then(|entry| self.copied_part(entry)));
        }
        if !states.is_empty() {
            self.check_source()?;
        }
        Ok(states)
    }

    /// Returns the keys with a large value that the source no longer has.
    fn send(&mut self, states: States) -> Result<BTreeSet<Vec<u8>>> {
        let contexts = self
            .contexts(&states)
            .context("cannot read the destination")?;
        let mut vanished = BTreeSet::new();
        let deletes = states.values().filter(|state| state.is_none()).count() as u64;
        let puts = states.len() as u64 - deletes;
        let mut window = Window::new(CONCURRENCY);
        for (key, state) in states {
            let Some(entry) = state else {
                window.push_delete(&key);
                continue;
            };
            // The newest sibling comes last, so that it is the newest in the destination too.
            for mut value in split_siblings(entry).into_iter().rev() {
                value.context = contexts.get(&key).cloned();
                if value.collection.is_some() {
                    (self.collections).copy(&self.source, &self.destination, &key)?;
                } else if value.size.is_some() {
                    if !self.copy_large(&key, value)? {
                        vanished.insert(key.clone());
                    }
                } else {
                    window.push(&key, &put_item(&value), values::len(&value).unwrap_or(0));
                }
            }
        }
        let mut summary = Summary::start(Format::Json, "keys");
        let mut in_flight = window.send(&self.destination.client, &self.destination.retry);
        (in_flight.wait(&mut summary)).context("cannot write the destination")?;
        if let Some(skipped) = summary.skipped_names.first() {
            bail!(refused(skipped.name.as_bytes(), &skipped.why));
        }
        self.status.copied += puts - vanished.len() as u64;
        self.status.deleted += deletes;
        Ok(vanished)
    }

    /// Reads the contexts with which puts replace the destination's values, if it needs any.
    fn contexts(&mut self, states: &States) -> Result<BTreeMap<Vec<u8>, String>> {
        let mut contexts = BTreeMap::new();
        let to = &self.destination;
        if !matches!(to.kind(), Kind::Siblings | Kind::Sets) {
            return Ok(contexts);
        }
        let keys = states.iter().filter(|(_, state)| state.is_some());
        let mut keys = Vec::from_iter(keys.map(|(key, _)| key));
        if let Some(written) = &mut self.written {
            keys.retain(|key| !written.insert(key));
        }
        let count = CONTEXTS_PER_REQUEST.min(to.retry.run(|| to.client.limits())?.batch_items);
        for keys in keys.chunks(count) {
            let gets = || to.client.data().batch(keys.iter().map(BatchItem::get));
            let results = to.retry.run(|| gets().wait())?;
            for (&key, result) in keys.iter().zip(results) {
                // An item fails if the response is full.
                let siblings = match result {
                    Ok(ItemResult::Read(siblings)) => siblings,
                    _ => to.retry.run(|| to.client.data().siblings(key).wait())?,
                };
                let context = siblings.context.map(|one| one.as_str().to_owned());
                contexts.extend(context.map(|context| (key.clone(), context)));
            }
        }
        Ok(contexts)
    }

    /// Copies a large value through a temporary file, so that a failed upload can be repeated. Returns
    /// `false` if the value has been replaced or deleted, or has expired.
    fn copy_large(&self, key: &[u8], mut listed: EntryReply) -> Result<bool> {
        let (from, to) = (&self.source, &self.destination);
        let Some(stream) = from.download(key, &listed)? else {
            return Ok(false);
        };
        let found = stream.entry();
        // Only the listed entry tells a missing content type from `application/octet-stream`.
        if found.version != listed.version {
            let expiry = found
                .expires_at
                .and_then(|at| at.duration_since(UNIX_EPOCH).ok());
            listed.expires_at = expiry.and_then(|at| at.as_millis().try_into().ok());
            listed.content_type.clone_from(&found.content_type);
        }
        let mut upload = Upload::new(key.to_vec(), stream.size())?;
        if !from.copy(stream, &mut upload)? {
            return Ok(false);
        }
        let stored = upload.store(&put_item(&listed).to_value(), &to.client, &to.retry);
        stored
            .context("cannot write the destination")?
            .map_err(|why| refused(key, &why))?;
        Ok(true)
    }
}

/// Returns the put that keeps the expiry time of `entry`, whatever the destination's default TTL is.
fn put_item(entry: &EntryReply) -> PutItem<'_> {
    let expiry = match entry.expires_at {
        Some(at) => ("expires_at", at.into()),
        None => ("ttl", Value::from("never")),
    };
    PutItem {
        entry,
        expiry: Some(expiry),
    }
}
