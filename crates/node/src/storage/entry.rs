//! A value as a node found it.

use std::fmt;

use ringwood_env::UnixMillis;
use ringwood_lsm::Slice;
use ringwood_types::{
    ContextToken, NamespaceId, PartitionId, Record, RecordError, RecordHead, Sibling, Version,
};

use crate::replica_acks::Answered;

/// A key's value with what is known about it. Its bytes are pinned where the engine has them, not
/// copied; see [`Slice`].
#[derive(Clone)]
pub struct Entry {
    stored: Slice,
    head: RecordHead,
    namespace: NamespaceId,
    partition: PartitionId,
    deadline: Option<UnixMillis>,
    answered: Answered,
    /// Where concurrent writes stay: of all that was read of the key.
    context: Option<ContextToken>,
}

impl Entry {
    /// `None`: what is stored is a tombstone.
    pub(crate) fn decode(
        (namespace, partition): (NamespaceId, PartitionId),
        stored: Slice,
        deadline: Option<UnixMillis>,
    ) -> Result<Option<Self>, RecordError> {
        let head = RecordHead::decode(&stored)?;
        Ok((!head.is_tombstone()).then_some(Self {
            stored,
            head,
            namespace,
            partition,
            deadline,
            answered: Answered::default(),
            context: None,
        }))
    }

    /// One of the values of a key where concurrent writes stay; `context` is that of all of them.
    pub(crate) fn of_sibling(
        (namespace, partition): (NamespaceId, PartitionId),
        sibling: &Sibling,
        context: ContextToken,
    ) -> Self {
        let stored = Record::of(sibling);
        Self {
            head: RecordHead::decode(&stored).expect("a record that was just made"),
            stored: stored.into(),
            namespace,
            partition,
            deadline: sibling.deadline,
            answered: Answered::default(),
            context: Some(context),
        }
    }

    /// The same, as these have answered it.
    pub(crate) fn answered_by(mut self, answered: Answered) -> Self {
        self.answered = answered;
        self
    }

    /// The value.
    #[must_use]
    pub fn value(&self) -> &[u8] {
        &self.stored[self.head.value_start()..]
    }

    /// The value, to be kept without a copy.
    #[must_use]
    pub fn into_value(self) -> Slice {
        self.stored.skip(self.head.value_start())
    }

    /// What the writer said the bytes are.
    #[must_use]
    pub fn content_type(&self) -> Option<&str> {
        let bytes = &self.stored[self.head.content_type()];
        let text = std::str::from_utf8(bytes).expect("checked when the head was read");
        (!text.is_empty()).then_some(text)
    }

    /// Which write made it; its time is when that was.
    #[must_use]
    pub fn version(&self) -> Version {
        self.head.version
    }

    /// When it expires, if ever.
    #[must_use]
    pub fn deadline(&self) -> Option<UnixMillis> {
        self.deadline
    }

    /// Who has answered.
    #[must_use]
    pub fn answered(&self) -> &Answered {
        &self.answered
    }

    /// The causal context to send with what replaces it.
    #[must_use]
    pub fn context(&self) -> ContextToken {
        let of_time = || ContextToken::new(self.namespace, self.partition, self.version().time);
        self.context.clone().unwrap_or_else(of_time)
    }
}

/// Without the value, which may be long and is nobody's business in a log.
impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entry")
            .field("version", &self.version())
            .field("len", &self.value().len())
            .field("content_type", &self.content_type())
            .field("deadline", &self.deadline)
            .finish_non_exhaustive()
    }
}
