//! What replicas hold of a key, as far as a read has to know.

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_protocol::coordinator::read::Joinable;
use ringwood_types::{Dot, Object, RecordError, RecordHead, Sibling, Version};

use crate::eventual::replica::Found;
use crate::request::siblings;

/// All that was met of a key: the latest version, or where concurrent writes stay every one that nothing has
/// replaced. A tombstone is one too.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyState(State);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Nothing,
    Latest(Version, Found),
    Siblings(Object),
}

/// Which state a replica has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Digest {
    /// It has nothing.
    Nothing,
    /// It has this version.
    Latest(Version),
    /// It has these.
    Siblings(Vec<Dot>),
}

impl KeyState {
    /// What one replica holds.
    ///
    /// # Errors
    /// [`RecordError`]: it is no record.
    pub fn new(found: Option<Found>) -> Result<Self, RecordError> {
        Ok(Self(match found {
            None => State::Nothing,
            Some(found) if Object::is_stored(&found.record) => {
                State::Siblings(Object::decode(&found.record, None)?)
            }
            Some(found) => State::Latest(RecordHead::decode(&found.record)?.version, found),
        }))
    }

    /// As it is stored where the last write wins, a tombstone and what has expired too.
    #[must_use]
    pub fn latest(&self) -> Option<(Version, &Found)> {
        match &self.0 {
            State::Latest(version, found) => Some((*version, found)),
            _ => None,
        }
    }

    /// All versions, where concurrent writes stay.
    #[must_use]
    pub fn object(&self) -> Option<&Object> {
        match &self.0 {
            State::Siblings(object) => Some(object),
            _ => None,
        }
    }

    /// As it is stored; `None`: there is nothing.
    #[must_use]
    pub fn stored(&self) -> Option<Found> {
        match &self.0 {
            State::Nothing => None,
            State::Latest(_, found) => Some(found.clone()),
            State::Siblings(object) => Some(Found {
                record: Bytes::from(object.to_vec()),
                deadline: object.deadline(),
            }),
        }
    }

    /// Whether a client that reads it at `now` finds anything.
    pub(crate) fn has_value(&self, now: UnixMillis) -> bool {
        match &self.0 {
            State::Nothing => false,
            State::Latest(_, found) => {
                let is_over = found.deadline.is_some_and(|deadline| deadline <= now);
                !is_over && !RecordHead::is_tombstone_stored(&found.record)
            }
            State::Siblings(object) => !siblings::shown(object, now).is_empty(),
        }
    }

    /// Bytes that it holds, about.
    pub(crate) fn len(&self) -> usize {
        match &self.0 {
            State::Nothing => 0,
            State::Latest(_, found) => found.record.len(),
            State::Siblings(object) => object.siblings().iter().map(|one| one.value.len()).sum(),
        }
    }
}

impl Joinable for KeyState {
    type Digest = Digest;

    fn join(&mut self, other: &Self) {
        match (&mut self.0, &other.0) {
            (State::Siblings(mine), State::Siblings(others)) => mine.join(others),
            (State::Latest(mine, _), State::Latest(other, _)) if *mine >= *other => {}
            (_, State::Nothing) => {}
            _ => self.clone_from(other),
        }
    }

    fn digest(&self) -> Digest {
        match &self.0 {
            State::Nothing => Digest::Nothing,
            State::Latest(version, _) => Digest::Latest(*version),
            State::Siblings(object) => {
                Digest::Siblings(object.siblings().iter().map(Sibling::dot).collect())
            }
        }
    }

    fn includes(&self, digest: &Digest) -> bool {
        match (&self.0, digest) {
            (_, Digest::Nothing) => true,
            (State::Latest(mine, _), Digest::Latest(version)) => mine >= version,
            _ => self.digest() == *digest,
        }
    }

    fn is_nothing(&self) -> bool {
        matches!(self.0, State::Nothing)
    }

    /// Replicas tell no exact states: purges wait until reads are over instead (`cluster/purges.rs`, decision 26).
    fn in_doubt(&self, _: &Digest) -> bool {
        false
    }
}
