//! [`Bulk`]: collects the small keys of a snapshot into transactions of `RESTORE` commands.
//!
//! The [`Importer`] needs one HTTP request for each collection, which costs far more than storing a small
//! one. It gets only the large keys, and those that `RESTORE` refuses.

use std::mem;

use anyhow::Result;
use bytes::Bytes;
use ringwood_redis::migration::Response;
use ringwood_redis::rdb::{Encoder, Event, Item, Key};

use crate::import_export::redis::rdb_import::Importer;
use crate::import_export::redis::redis_connection::words;

/// The [sizes](Item::size) of the items of a small key, and of a transaction.
const KEY_SIZE_MAX: usize = 32 << 10;
const BATCH_SIZE: usize = 256 << 10;
/// The position of the payload in a `RESTORE` command.
const PAYLOAD_AT: usize = 3;

#[derive(Default)]
pub(super) struct Bulk {
    /// The items of the key that is being read, while it is small, and the size of all its items.
    items: Vec<Item>,
    key_size: usize,
    /// The complete keys of one database, and their size.
    keys: Vec<(Key, Vec<Item>)>,
    size: usize,
}

impl Bulk {
    /// Returns the database of the collected keys, if there are any.
    pub(super) fn database(&self) -> Option<u64> {
        self.keys.first().map(|(key, _)| key.database)
    }

    /// Returns whether the collected keys must be stored before `event` is handled. That happens only
    /// between two keys, because the importer takes one key at a time.
    pub(super) fn is_due(&self, event: &Event<'_>) -> bool {
        self.size >= BATCH_SIZE
            || matches!(event, Event::Item(key, _) if Some(key.database) != self.database())
    }

    /// Keeps `event` if it belongs to a small key, and otherwise passes it to `importer`.
    pub(super) fn handle(&mut self, event: Event<'_>, importer: &mut Importer<'_>) -> Result<()> {
        match event {
            Event::Item(key, item) => {
                let is_supported = !matches!(item, Item::Unsupported(_));
                self.key_size += if is_supported {
                    item.size()
                } else {
                    KEY_SIZE_MAX
                };
                self.items.push(item);
                if self.key_size >= KEY_SIZE_MAX {
                    for item in self.items.drain(..) {
                        importer.handle(Event::Item(key, item))?;
                    }
                }
                Ok(())
            }
            Event::End(key) => {
                let (items, size) = (mem::take(&mut self.items), mem::take(&mut self.key_size));
                if items.is_empty() || !importer.wants(key) {
                    return importer.handle_key(key, items);
                }
                self.size += key.name.len() + size;
                self.keys.push((key.clone(), items));
                Ok(())
            }
            other => importer.handle(other),
        }
    }

    /// Returns the commands that store the collected keys. The first ones are one `RESTORE` for each.
    pub(super) fn commands(&self) -> Vec<Vec<Bytes>> {
        let restores = self.keys.iter().map(|(key, items)| {
            let mut encoder = Encoder::default();
            items.iter().for_each(|item| encoder.push(item.clone()));
            restore(&key.name, key.expires_at, &encoder.into_payload())
        });
        // The namespace may have a default TTL.
        let permanent = self.keys.iter().filter(|(key, _)| key.expires_at.is_none());
        restores
            .chain(permanent.map(|(key, _)| vec!["persist".into(), key.name.clone()]))
            .collect()
    }

    /// Counts the keys that the `commands` have stored, and passes the others to `importer`.
    pub(super) fn settle(
        &mut self,
        commands: &[Vec<Bytes>],
        replies: &[Response],
        importer: &mut Importer<'_>,
    ) -> Result<()> {
        self.size = 0;
        for (at, (key, items)) in self.keys.drain(..).enumerate() {
            match replies.get(at) {
                None | Some(Response::Error(_)) => importer.handle_key(&key, items)?,
                Some(_) => importer.summary.add(commands[at][PAYLOAD_AT].len() as u64),
            }
        }
        Ok(())
    }
}

/// Returns the command that replaces `key` with a `payload` of `DUMP`.
pub(super) fn restore(key: &[u8], expires_at: Option<u64>, payload: &[u8]) -> Vec<Bytes> {
    let time = expires_at.unwrap_or(0).to_string();
    words(&[
        b"restore".as_slice(),
        key,
        time.as_bytes(),
        payload,
        b"replace",
        b"absttl",
    ])
}
