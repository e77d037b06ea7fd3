//! What a node is asked, and what it answers.

pub(crate) mod context_token;
pub(crate) mod limits;
pub(crate) mod siblings;

use std::sync::Arc;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_lsm::Durability;
use ringwood_protocol::coordinator::Level;
use ringwood_types::{ContextToken, Incarnation, NamespaceId, PartitionId, Version};

use crate::error::NodeError;
use crate::namespace::Namespace;
use crate::replica_acks::Answered;
use crate::storage::{Entry, Written};

/// A request to [`Node::step`](crate::Node::step).
#[derive(Clone, Debug)]
pub enum Request {
    /// A key's value. Answered by [`KeyReply::Entry`] or [`KeyReply::Missing`].
    Get {
        /// Where; see [`Node::namespace`](crate::Node::namespace).
        namespace: Arc<Namespace>,
        /// The key.
        key: Bytes,
    },
    /// As [`Request::Get`], by someone who only wants to know about the value.
    Head {
        /// Where.
        namespace: Arc<Namespace>,
        /// The key.
        key: Bytes,
    },
    /// Sets a key. Answered by [`KeyReply::Stored`].
    Put {
        /// Where.
        namespace: Arc<Namespace>,
        /// What.
        put: Put,
        /// When it is acknowledged. `None`: as the namespace says.
        durability: Option<Durability>,
    },
    /// Removes a key, whether it is there or not. Answered by [`KeyReply::Deleted`].
    Delete {
        /// Where.
        namespace: Arc<Namespace>,
        /// The key.
        key: Bytes,
        /// The causal context of the value to remove, as it was read.
        context: Option<String>,
        /// When it is acknowledged. `None`: as the namespace says.
        durability: Option<Durability>,
    },
    /// Counts more of a counter, or less. Answered by [`KeyReply::Entry`], which has the text of what it says then.
    Count {
        /// Where: its policy keeps counters.
        namespace: Arc<Namespace>,
        /// The key.
        key: Bytes,
        /// How much.
        by: i64,
        /// Names it: asked for again, by whomever, it counts once. The replica that counts it remembers that for an
        /// hour, and nobody else may count it: while that one is down, it is refused.
        id: Option<Bytes>,
        /// Who is to count it, as [`Node::actor`](crate::Node::actor) has named it before the first try. Without, another
        /// may count it again once the replicas have changed.
        actor: Option<Incarnation>,
        /// When it is acknowledged. `None`: as the namespace says.
        durability: Option<Durability>,
    },
    /// A page of a range. Answered by [`Reply::Page`].
    Scan {
        /// Where.
        namespace: Arc<Namespace>,
        /// Which range.
        scan: Scan,
    },
    /// Several items, each with a result of its own. Answered by [`Reply::Batch`].
    ///
    /// Items take effect in their order. Writes to one partition that are taken at all are applied
    /// together or not at all; those to different partitions may be cut apart.
    Batch {
        /// Where.
        namespace: Arc<Namespace>,
        /// The items.
        items: Vec<BatchItem>,
        /// When the writes are acknowledged. `None`: as the namespace says.
        durability: Option<Durability>,
    },
}

impl Request {
    /// Which namespace it is about.
    #[must_use]
    pub fn namespace(&self) -> &Namespace {
        match self {
            Self::Get { namespace, .. }
            | Self::Head { namespace, .. }
            | Self::Put { namespace, .. }
            | Self::Delete { namespace, .. }
            | Self::Count { namespace, .. }
            | Self::Scan { namespace, .. }
            | Self::Batch { namespace, .. } => namespace,
        }
    }

    /// What it counts against its namespace's rate.
    pub(crate) fn cost(&self) -> u64 {
        match self {
            Self::Batch { items, .. } => items.len().max(1) as u64,
            _ => 1,
        }
    }
}

/// How many replicas a request is to hear from. Numbers are for a partition of its own each; where a node is
/// the only replica, it is one of one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Consistency {
    /// Of a read: how many have to answer. Of a write: how many have to vouch that nothing later was there.
    pub read: Level,
    /// Of a write: at how many it has to be durable.
    pub write: Level,
    /// Of a write: whether copies count that other nodes keep for a replica. `None`: as the namespace has it.
    pub sloppy: Option<bool>,
}

impl Default for Consistency {
    /// What a read finds is what was last acknowledged.
    fn default() -> Self {
        Self {
            read: Level::Quorum,
            write: Level::Quorum,
            sloppy: None,
        }
    }
}

impl Consistency {
    /// Whether one replica is enough where there is one.
    pub(crate) fn is_one(self) -> bool {
        self.read.of(1).is_ok() && self.write.of(1).is_ok()
    }
}

/// What to set a key to.
#[derive(Clone, Debug, Default)]
pub struct Put {
    /// The key.
    pub key: Bytes,
    /// The bytes.
    pub value: Bytes,
    /// What the bytes are, as in HTTP.
    pub content_type: Option<String>,
    /// How long the value lives.
    pub ttl: Ttl,
    /// The causal context of what is replaced, as it was read. It must fit the key. Where concurrent writes stay,
    /// exactly that is replaced, and nothing without one.
    pub context: Option<String>,
}

/// How long a value lives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Ttl {
    /// As the namespace says.
    #[default]
    Default,
    /// For ever.
    Never,
    /// So many seconds, from 1 to [`TTL_SECONDS_MAX`](crate::TTL_SECONDS_MAX).
    Seconds(i64),
}

/// One item of a [`Request::Batch`].
#[derive(Clone, Debug)]
pub enum BatchItem {
    /// As [`Request::Get`].
    Get {
        /// The key.
        key: Bytes,
    },
    /// As [`Request::Put`].
    Put(Put),
    /// As [`Request::Delete`].
    Delete {
        /// The key.
        key: Bytes,
        /// As in [`Request::Delete`].
        context: Option<String>,
    },
}

/// Which part of a namespace to list. Keys are in byte order.
#[derive(Clone, Debug, Default)]
pub struct Scan {
    /// First key; `None`: from the beginning.
    pub start: Option<Bytes>,
    /// The key before which the range ends; `None`: to the end.
    pub end: Option<Bytes>,
    /// Only keys that begin like this.
    pub prefix: Option<Bytes>,
    /// Most entries in the page.
    pub limit: usize,
    /// From the end to the start.
    pub reverse: bool,
    /// Leave the values out.
    pub keys_only: bool,
    /// The page ends when its keys and values are longer than this, or than the node's limit, in bytes.
    pub len_max: Option<usize>,
    /// Where the page before ended: go on behind it. The range must be the same.
    pub cursor: Option<String>,
}

/// What a node answers.
#[derive(Clone, Debug)]
pub enum Reply {
    /// About one key.
    Key(KeyReply),
    /// Part of a range.
    Page(Page),
    /// About each item of a batch, in their order.
    Batch(Vec<Result<KeyReply, NodeError>>),
}

/// What a node answers about one key.
#[derive(Clone, Debug)]
pub enum KeyReply {
    /// It has this value.
    Entry(Entry),
    /// Concurrent writes have left it several, the latest first. One that is put with their context takes the place
    /// of all of them.
    Siblings(Vec<Entry>),
    /// It has no value.
    Missing {
        /// The causal context to send with what is set in its place, where anything is known of the key.
        context: Option<ContextToken>,
        /// Who has answered.
        answered: Answered,
    },
    /// It was set.
    Stored {
        /// Which write it is.
        version: Version,
        /// The causal context to send with what replaces it.
        context: ContextToken,
        /// When the value expires.
        deadline: Option<UnixMillis>,
        /// Who has it.
        answered: Answered,
    },
    /// It has no value any more.
    Deleted {
        /// Which write that was.
        version: Version,
        /// The causal context to send with what is set in its place.
        context: ContextToken,
        /// Who has it.
        answered: Answered,
    },
}

impl KeyReply {
    /// There is nothing, as far as this node knows, which is alone.
    pub(crate) fn missing() -> Self {
        Self::Missing {
            context: None,
            answered: Answered::default(),
        }
    }

    /// What a write is answered with, that these have.
    pub(crate) fn of_write(
        (namespace, partition): (NamespaceId, PartitionId),
        written: &Written,
        answered: Answered,
    ) -> Self {
        let context = |version: Version| ContextToken::new(namespace, partition, version.time);
        match *written {
            Written::Put { version, deadline } => Self::Stored {
                version,
                context: context(version),
                deadline,
                answered,
            },
            Written::Deleted { version } => Self::Deleted {
                version,
                context: context(version),
                answered,
            },
        }
    }
}

/// A page of a range.
#[derive(Clone, Debug, Default)]
pub struct Page {
    /// What was found, in order.
    pub entries: Vec<PageEntry>,
    /// Where to go on; `None`: this was the last page.
    pub cursor: Option<String>,
    /// Of sets: to be sent with elements that are removed as they were read. `None`: they are too many for that.
    pub context: Option<ContextToken>,
}

/// A page of the namespaces.
#[derive(Clone, Debug)]
pub struct NamespacePage {
    /// In the order of their names.
    pub namespaces: Vec<Arc<Namespace>>,
    /// Where to go on; `None`: this was the last page.
    pub cursor: Option<String>,
}

/// A key of a page.
#[derive(Clone, Debug)]
pub struct PageEntry {
    /// The key.
    pub key: Bytes,
    /// Its value; `None` where only keys were asked for.
    pub entry: Option<Entry>,
    /// Further values, as in [`KeyReply::Siblings`].
    pub siblings: Vec<Entry>,
}
