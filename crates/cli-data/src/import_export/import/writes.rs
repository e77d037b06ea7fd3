//! [`Write`]: one validated write of an import, with the rules for its expiry.

use std::io;

use clap::ValueEnum;
use digest_io::IoWrapper;
use ringwood_api::json::EntryReply;
use ringwood_cli_core::text_input::excerpt;
use serde_json::Value;
use sha2::Sha256;

use crate::import_export::collections::Part;
use crate::import_export::kind::Kind;
use crate::import_export::large::Upload;
use crate::import_export::put_item::PutItem;
use crate::import_export::values;
use crate::import_export::window::Window;

/// A value, a part of a collection, or a large value.
pub(in crate::import_export) enum Write {
    Put(Box<Put>),
    Part(Part),
    /// The put has the content type and the expiry of the large value.
    Large(Upload, Box<Put>),
}

/// One value to import.
#[derive(Debug)]
pub(in crate::import_export) struct Put {
    key: Vec<u8>,
    value_len: usize,
    entry: EntryReply,
    /// Without this TTL and without an expiry time, the namespace's default TTL applies.
    ttl: Option<Value>,
    /// The meaning of a missing expiry in this item, or `None` if the item does not show it.
    pub(in crate::import_export) missing_ttl: Option<MissingTtl>,
    /// Whether an export has marked the item as a counter or as an element of a set.
    pub(in crate::import_export) kind: Kind,
    /// Whether the item names a lease. Such an item does not say when that lease ends.
    pub(in crate::import_export) has_lease: bool,
}

/// The expiry of an item that has neither `expires_at` nor `ttl`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(in crate::import_export) enum MissingTtl {
    Default,
    Never,
}

impl Write {
    pub(super) fn key(&self) -> &[u8] {
        match self {
            Self::Put(put) | Self::Large(_, put) => &put.key,
            Self::Part(part) => part.key(),
        }
    }

    pub(super) fn expires_at(&self) -> Option<u64> {
        match self {
            Self::Put(put) | Self::Large(_, put) => put.entry.expires_at,
            Self::Part(part) => part.expires_at(),
        }
    }

    pub(super) fn content_type(&self) -> Option<&str> {
        match self {
            Self::Put(put) | Self::Large(_, put) => put.entry.content_type.as_deref(),
            Self::Part(_) => None,
        }
    }

    pub(super) fn has_lease(&self) -> bool {
        matches!(self, Self::Put(put) | Self::Large(_, put) if put.has_lease)
    }

    /// Decides the expiry of a value that has none. The user's choice takes precedence.
    ///
    /// # Errors
    /// If the meaning is unknown, and matters because the namespace has a default TTL.
    pub(super) fn settle_expiry(
        &mut self,
        chosen: Option<MissingTtl>,
        has_default_ttl: bool,
    ) -> Result<(), &'static str> {
        if let Self::Put(put) | Self::Large(_, put) = self
            && put.ttl.is_none()
            && put.entry.expires_at.is_none()
        {
            match chosen.or(put.missing_ttl) {
                Some(MissingTtl::Never) => put.ttl = Some("never".into()),
                None if has_default_ttl => {
                    return Err(
                        "the item has no expiry, which means \"never\" in an export of a release \
                         before 0.20.0, but this namespace has a default TTL; pass `--missing-ttl \
                         never` or `--missing-ttl default`",
                    );
                }
                Some(MissingTtl::Default) | None => {}
            }
        }
        Ok(())
    }

    /// Adds all that this write stores to `hash`, as one JSON object and the bytes of a large value.
    pub(super) fn hash(&self, hash: &mut IoWrapper<Sha256>) -> io::Result<()> {
        let mut json = Vec::new();
        match self {
            Self::Put(put) | Self::Large(_, put) => put.item().write(&mut json),
            Self::Part(part) => serde_json::to_writer(&mut json, part)?,
        }
        io::Write::write_all(hash, &json)?;
        match self {
            Self::Large(upload, _) => upload.copy_to(hash),
            Self::Put(_) | Self::Part(_) => Ok(()),
        }
    }

    pub(in crate::import_export) fn add_to(self, window: &mut Window) {
        match self {
            Self::Put(put) => window.push(&put.key, &put.item(), put.value_len),
            Self::Part(part) => window.push_part(part),
            Self::Large(upload, put) => window.push_large(upload, put.item().to_value()),
        }
    }
}

impl Put {
    /// Validates the key and the value of `entry`. Its `expires_at` takes precedence over `ttl`,
    /// because API responses contain both and the absolute time is more precise.
    ///
    /// # Errors
    /// A description of the invalid field.
    pub(in crate::import_export) fn new(
        entry: EntryReply,
        ttl: Option<Value>,
    ) -> Result<Box<Self>, String> {
        let key = key_of(&entry)?;
        let value_len = values::len(&entry).ok_or_else(|| match &entry.value {
            None => "`value` is missing or null".to_owned(),
            Some(value) => format!(
                "the value {} is not base64; for plain text, set `encoding` to utf8 or pass \
                 `--encoding utf8`",
                excerpt(value)
            ),
        })?;
        Ok(Box::new(Self {
            key,
            value_len,
            entry,
            ttl,
            missing_ttl: Some(MissingTtl::Default),
            kind: Kind::Values,
            has_lease: false,
        }))
    }

    /// Removes the value, and returns it with the key.
    pub(in crate::import_export) fn take_value(&mut self) -> (&[u8], Vec<u8>) {
        let value = values::decode(&self.entry).unwrap_or_default();
        self.entry.value = None;
        (&self.key, value)
    }

    /// Returns the key if the value is empty.
    pub(in crate::import_export) fn key_without_value(&self) -> Option<&[u8]> {
        (self.value_len == 0).then_some(&self.key)
    }

    fn item(&self) -> PutItem<'_> {
        let time = self.entry.expires_at.map(|at| ("expires_at", at.into()));
        PutItem {
            entry: &self.entry,
            expiry: time.or_else(|| self.ttl.clone().map(|ttl| ("ttl", ttl))),
        }
    }
}

/// Decodes the key of an item.
pub(in crate::import_export) fn key_of(entry: &EntryReply) -> Result<Vec<u8>, &'static str> {
    entry.key_bytes().ok_or(match (&entry.key, &entry.key64) {
        (None, None) => "`key` is missing",
        (None, Some(_)) => "`key64` is not base64url",
        (Some(_), _) => "`key` and `key64` are both set; remove one of them",
    })
}
