//! Repeats each request whose reply suggests that data is missing or damaged.
//!
//! Jobs delete objects, mark backups as damaged and choose among backups by such replies. A single reply
//! is no proof: a proxy can answer with its own 404 or cut a body short, and a cache can serve an old
//! listing. A reply that passes its checksum needs no repetition, so intact data is downloaded once.
//!
//! INVARIANT backup-10: an object counts as missing or damaged only after two equal replies. A name is in
//! a listing only if two replies contain it.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;

use super::{Fetched, Store, StoreError, contradiction, list_once};
use crate::error::{Error, Result};
use crate::injected_bugs::{InjectedBug, is_injected};
use crate::layout;

/// Reads an object, or only its first `len` bytes. The caller still checks the content.
pub(crate) async fn get(store: &impl Store, name: &str, len: Option<u64>) -> Result<Fetched> {
    let is_complete = |one: &Fetched| {
        one.content.len() as u64 == len.map_or(one.object_len, |len| len.min(one.object_len))
    };
    let is_sound = |one: &Fetched| {
        is_complete(one) && (len.is_some() || layout::has_checksum(name, &one.content))
    };
    let fetched = match found(store.get(name, len).await, name)? {
        Some(fetched) if is_sound(&fetched) => return Ok(fetched),
        first => {
            let second = found(store.get(name, len).await, name)?;
            conclude(name, first.as_ref(), second, is_sound)?
        }
    };
    match is_complete(&fetched) {
        true => Ok(fetched),
        false => Err(contradiction(name, "the reply was cut short")),
    }
}

/// Reads a range that the object should have. The result is shorter only if the object is.
pub(crate) async fn get_range(store: &impl Store, name: &str, range: Range<u64>) -> Result<Bytes> {
    let len = range.end.saturating_sub(range.start);
    let is_sound = |content: &Bytes| content.len() as u64 == len;
    match found(store.get_range(name, range.clone()).await, name)? {
        Some(content) if is_sound(&content) => Ok(content),
        first => {
            let second = found(store.get_range(name, range).await, name)?;
            conclude(name, first.as_ref(), second, is_sound)
        }
    }
}

/// Returns the names below a folder in ascending order. If two listings differ, a third one decides.
pub(crate) async fn list(store: &impl Store, folder: &str) -> Result<Vec<String>> {
    let first = list_once(store, folder).await?;
    let second = list_once(store, folder).await?;
    if first == second || is_injected(InjectedBug::OneListingTrusted) {
        return Ok(first);
    }
    let listings = [first, second, list_once(store, folder).await?];
    let votes = |name: &String| {
        let listed = listings.iter().map(|names| names.binary_search(name));
        listed.flatten().count()
    };
    let names = BTreeSet::from_iter(listings.iter().flatten().filter(|name| votes(name) >= 2));
    Ok(names.into_iter().cloned().collect())
}

/// Deletes an object if it exists.
pub(crate) async fn delete(store: &impl Store, name: &str) -> Result<()> {
    let deleted = match store.delete(name).await {
        Err(StoreError::NotFound) => store.delete(name).await,
        deleted => deleted,
    };
    match deleted {
        Ok(()) | Err(StoreError::NotFound) => Ok(()),
        Err(error) => Err(error.of("delete", name)),
    }
}

/// Turns the reply that the object does not exist into `None`.
fn found<T>(reply: Result<T, StoreError>, name: &str) -> Result<Option<T>> {
    match reply {
        Ok(content) => Ok(Some(content)),
        Err(StoreError::NotFound) => Ok(None),
        Err(error) => Err(error.of("read", name)),
    }
}

/// Returns the result of a read whose `first` reply was not sound.
fn conclude<T: PartialEq>(
    name: &str,
    first: Option<&T>,
    second: Option<T>,
    is_sound: impl Fn(&T) -> bool,
) -> Result<T> {
    if first != second.as_ref() && !second.as_ref().is_some_and(is_sound) {
        return Err(contradiction(name, "two reads gave different replies"));
    }
    let is_missing = first.is_none() && is_injected(InjectedBug::OneReadTrusted);
    second
        .filter(|_| !is_missing)
        .ok_or_else(|| Error::Missing {
            object: name.to_owned(),
        })
}
