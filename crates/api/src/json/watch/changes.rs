//! Bodies of `/changes`, the change feed of a namespace of either mode.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::EventOp;
use crate::json::Patch;
use crate::json::encoding::Encoding;
use crate::json::kv::EntryReply;

/// A request for the next page of changes.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangesBody {
    /// The cursor of the previous page. The prefix and the part must be unchanged.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// Where to start if there is no cursor.
    #[serde(default)]
    pub from: ChangesFrom,
    /// Selects the keys with this prefix.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// The prefix in base64url, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix64: Option<String>,
    /// Selects one of several disjoint parts of the keys. `2/4` is the second of four.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub part: Option<String>,
    /// The number of events at which the page ends. Defaults to 1,000. The events of one write
    /// in a strong namespace stay together, and can exceed it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<usize>,
    /// How long to wait for an event if there is none, in milliseconds. The maximum is 60,000.
    #[serde(default)]
    pub wait_ms: u64,
    /// Whether to omit the values.
    #[serde(default)]
    pub keys_only: bool,
    /// The encoding of the values. A value that is not UTF-8 always has base64.
    #[serde(default)]
    pub encoding: Encoding,
    /// In a strong namespace: whether the event of a collection should have a `patch`. A string that is
    /// stored in chunks then appears as a collection.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub patches: bool,
}

/// The start of a change feed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ChangesFrom {
    /// The feed has the changes from the first request on.
    #[default]
    Now,
    /// The feed also has an event for each key that exists.
    All,
}

/// One page of changes.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(bound = "")]
pub struct ChangesReply<T = String> {
    /// The states of the changed keys, in the order in which to apply them.
    #[schema(value_type = Vec<ChangeEvent>)]
    pub events: Vec<ChangeEvent<T>>,
    /// The position after these events. Any node continues there.
    pub cursor: String,
    /// Whether some keys that existed at the start are still to come.
    pub first_pass: bool,
    /// Whether the feed has now delivered every write that was acknowledged before this request.
    pub caught_up: bool,
    /// The feed has delivered all writes that are older than this many milliseconds. The field is absent
    /// at the start of a feed of all keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag_ms: Option<u64>,
}

/// The state of a key that has changed.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(bound = "")]
pub struct ChangeEvent<T = String> {
    /// `put` if the key exists, and otherwise `delete`.
    pub op: EventOp,
    /// The key, and for `put` its values as a scan returns them.
    #[serde(flatten)]
    #[schema(value_type = EntryReply)]
    pub entry: EntryReply<T>,
    /// In a namespace of sets: the element of the set `key` that was added or removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub element: Option<String>,
    /// In a namespace of counters: the sum, in decimal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub counter: Option<String>,
    /// With `patches`: the new state of a collection, and the rows that the write has changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub patch: Option<Box<Patch>>,
    /// Whether the collection of `patch` had another key before this write.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub moved: bool,
    /// Instead of a `patch` that would be too large: the parameter `since` with which to read its rows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub patch_since: Option<String>,
}

/// One of several disjoint parts into which consumers divide the keys of a change feed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FeedPart {
    number: u32,
    count: u32,
}

impl FeedPart {
    /// All keys.
    pub const WHOLE: Self = Self {
        number: 1,
        count: 1,
    };
    const COUNT_MAX: u32 = 1024;
    const INVALID: &str =
        "a part has the form 2/4, for the second of four parts; there are at most 1024 parts";

    /// Returns the part `number`, counted from 1, of `count` parts.
    ///
    /// # Errors
    /// A description of the valid parts.
    pub fn new(number: u32, count: u32) -> Result<Self, &'static str> {
        let is_valid = (1..=count).contains(&number) && count <= Self::COUNT_MAX;
        (is_valid.then_some(Self { number, count })).ok_or(Self::INVALID)
    }

    /// Returns the number of this part, counted from 1.
    #[must_use]
    pub const fn number(self) -> u32 {
        self.number
    }

    /// Returns the number of parts.
    #[must_use]
    pub const fn count(self) -> u32 {
        self.count
    }
}

impl FromStr for FeedPart {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (number, count) = text.split_once('/').ok_or(Self::INVALID)?;
        let parse = |text: &str| text.trim().parse().map_err(|_| Self::INVALID);
        Self::new(parse(number)?, parse(count)?)
    }
}

impl fmt::Display for FeedPart {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.number, self.count)
    }
}
