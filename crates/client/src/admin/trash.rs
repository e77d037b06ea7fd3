//! The namespaces in the trash, and the options that bring one back.

use ringwood_api::json::UndropBody;
use serde::Deserialize;

/// A namespace in the trash.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct DroppedNamespace {
    /// The id, which distinguishes the entries that have the same name.
    pub id: u32,
    /// The name that the namespace had.
    pub name: String,
    /// `eventual` or `strong`.
    pub mode: String,
    /// `drop`, or `restore` if a restore has overwritten the namespace.
    pub cause: String,
    /// The time of the drop, in Unix milliseconds.
    pub dropped_at: u64,
    /// The end of its period, in Unix milliseconds. A shortage of room deletes it earlier.
    pub kept_until: u64,
    /// The estimated number of keys, if a node has reported it.
    pub keys: Option<u64>,
    /// The estimated size of one copy in bytes, if a node has reported it.
    pub bytes: Option<u64>,
}

/// The options of [`Client::undrop_namespace`](crate::Client::undrop_namespace).
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct UndropOptions(pub(crate) UndropBody);

impl UndropOptions {
    /// Selects the newest entry of the name, and keeps that name.
    pub fn new() -> Self {
        Self::default()
    }

    /// Selects the entry with this [id](DroppedNamespace::id).
    pub fn id(mut self, id: u32) -> Self {
        self.0.id = Some(id);
        self
    }

    /// Gives the namespace another name.
    pub fn new_name(mut self, name: &str) -> Self {
        self.0.new_name = Some(name.to_owned());
        self
    }

    /// Moves a namespace that has the name to the trash, in the same commit.
    pub fn replace(mut self) -> Self {
        self.0.replace = true;
        self
    }

    /// With [`replace`](Self::replace), passes the tokens of the replaced namespace to the one that
    /// returns, instead of revoking them.
    pub fn keep_tokens(mut self) -> Self {
        self.0.keep_tokens = true;
        self
    }
}
