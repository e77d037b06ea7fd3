//! [`Edit`]: adds, replaces or removes one element of a collection, for clients without Redis.
//!
//! An edit names the element as its sender has read it, and fails if that element has changed since.
//! Changes of other elements do not matter, so a busy collection can be edited too.

use bytes::Bytes;
use ringwood_strong::model::{Error, Kind};
use ringwood_strong::program::{Halt, Store};
use ringwood_wire::encoded_fields;

use super::parts::{StoredRows, check_sizes, open};
use crate::collection::stream::{Record, Stream, StreamId};
use crate::collection::{Collection, Element, Shape, lifetime};

/// A change of one element.
#[derive(Clone, Debug, PartialEq)]
pub struct Edit {
    /// The type of the collection.
    pub kind: Kind,
    /// In a list: the position of the element. `None` is the end.
    pub position: Option<u64>,
    /// The element to remove, which must exist.
    pub old: Option<Element>,
    /// The element to add. No other element may have its member. An entry of a stream with the id
    /// zero gets a generated id.
    pub new: Option<Element>,
}

encoded_fields!(Edit {
    kind,
    position,
    old,
    new
});

impl Edit {
    /// Returns false, and changes nothing, if the collection is not as the edit expects.
    pub(super) fn apply(self, store: &mut dyn Store, key: &Bytes) -> Result<bool, Halt> {
        check_sizes(store, self.new.as_slice())?;
        let Some(head) = store.get(key)?.filter(|head| head.kind == self.kind) else {
            return Ok(false);
        };
        let now = store.ttl_start();
        let mut collection = open(store, key, &head)?;
        let is_applied = match collection.shape() {
            Shape::List => self.in_list(&mut collection)?,
            Shape::Hash | Shape::Set | Shape::SortedSet => self.by_member(&mut collection)?,
            Shape::Stream => {
                let mut stream = Stream::new(collection);
                let is_applied = self.in_stream(&mut stream, now)?;
                collection = stream.into_collection();
                is_applied
            }
        };
        if !is_applied {
            return Ok(false);
        }
        match collection.save()? {
            Some(head) => lifetime::update(store, key, head).and(Ok(true)),
            None => store.delete(key),
        }
    }

    fn in_list(self, list: &mut Collection<StoredRows<'_>>) -> Result<bool, Halt> {
        let at = self.position.unwrap_or(list.len());
        let old = at..at.saturating_add(self.old.is_some().into());
        if at > list.len() || list.range(old.clone())?.pop() != self.old {
            return Ok(false);
        }
        match self.new {
            Some(new) => list.put_at(at, new.member, self.old.is_some())?,
            None => list.remove_range(old)?,
        }
        Ok(true)
    }

    fn by_member(self, collection: &mut Collection<StoredRows<'_>>) -> Result<bool, Halt> {
        if let Some(new) = &self.new
            && let Some(present) = collection.get(&new.member)?
            && Some(&present) != self.old.as_ref()
        {
            return Ok(false);
        }
        if let Some(old) = &self.old {
            if collection.get(&old.member)? != self.old {
                return Ok(false);
            }
            // A replacement keeps its place in the order of a small hash.
            if self.new.as_ref().is_none_or(|new| new.member != old.member) {
                collection.remove(&old.member)?;
            }
        }
        if let Some(new) = self.new {
            collection.add(new)?;
        }
        Ok(true)
    }

    fn in_stream(self, stream: &mut Stream<StoredRows<'_>>, now: u64) -> Result<bool, Halt> {
        match [self.old, self.new].map(|one| one.as_ref().map(Record::from_element)) {
            [Some(Some(Record::Entry(old))), None] => {
                Ok(stream.entry(old.id)?.as_ref() == Some(&old) && stream.delete(old.id)?)
            }
            [None, Some(Some(Record::Entry(mut new)))] => {
                let state = stream.state()?;
                if new.id == StreamId::ZERO {
                    new.id = state.last_id.generate_next(now).unwrap_or_default();
                }
                let is_newest = new.id > state.last_id;
                if is_newest {
                    stream.append(state, &new)?;
                }
                Ok(is_newest)
            }
            _ => Err(Error::invalid("an edit of a stream either adds or removes one entry").into()),
        }
    }
}
