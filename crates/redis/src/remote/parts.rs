//! Moves a collection in pieces of bounded size: as elements for exports and imports, and as rows
//! for restores.

mod string;

use std::ops::ControlFlow;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_strong::model::{Error, Kind, Limit};
use ringwood_strong::program::{Halt, Head, Store};
use ringwood_wire::{Encoded, Reader, Writer, encoded_fields};

pub use self::string::STRING_PIECE_LEN;
use super::patch::scratch_expiry;
use crate::collection::stream::{Record, Stream};
use crate::collection::{Collection, Damaged, Element, Rows, Shape, lifetime};
use crate::element_limits::ElementLimits;

/// The time for which a hash waits for its next part although all its fields have expired, in milliseconds.
const NEXT_PART_MS: u64 = 60_000;

/// Consecutive elements of a collection.
#[derive(Clone, Debug, PartialEq)]
pub struct Part {
    /// The type of the collection.
    pub kind: Kind,
    /// The position of the first element.
    pub offset: u64,
    /// The elements. Those of a stream are its [records](Record::to_element).
    pub elements: Vec<Element>,
    /// The time at which the collection expires.
    pub expires_at: Option<UnixMillis>,
}

encoded_fields!(Part {
    kind,
    offset,
    elements,
    expires_at
});

/// The elements that a [`Part`] should have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartRange {
    /// The position of the first element.
    pub offset: u64,
    /// The maximum number of elements.
    pub limit: u64,
    /// The maximum size of the elements in bytes. The first one may exceed it.
    pub len_max: u64,
}

encoded_fields!(PartRange {
    offset,
    limit,
    len_max
});

impl Part {
    /// Returns the length of the collection `key`, and its elements in `range`.
    pub(crate) fn read(
        store: &mut dyn Store,
        key: &Bytes,
        range: PartRange,
    ) -> Result<Option<(u64, Self)>, Halt> {
        let head = store.get(key)?;
        let Some(head) = head.filter(|head| !matches!(head.kind, Kind::PLAIN | Kind::LARGE)) else {
            return Ok(None);
        };
        if head.kind == Kind::CHUNKED {
            return string::read(store, key, &head, range).map(Some);
        }
        let mut collection = open(store, key, &head)?;
        let (mut elements, mut len) = (Vec::new(), 0);
        let ranks = range.offset..range.offset.saturating_add(range.limit);
        let take = |element: Element| -> Result<_, Halt> {
            len += (element.member.len() + element.value.len()) as u64;
            if len > range.len_max && !elements.is_empty() {
                return Ok(ControlFlow::Break(()));
            }
            elements.push(element);
            Ok(ControlFlow::Continue(()))
        };
        let length = if collection.shape() == Shape::Stream {
            let mut stream = Stream::new(collection);
            stream.visit_records(ranks, take)?;
            stream.record_count()?
        } else {
            collection.visit_listed(ranks, take)?;
            collection.len()
        };
        let part = Self {
            kind: head.kind,
            offset: range.offset,
            elements,
            expires_at: lifetime::own_expiry(&head),
        };
        Ok(Some((length, part)))
    }

    /// Replaces `key` with the part, or adds the part if its offset is not 0. Returns false, and
    /// changes nothing, if the elements before the offset are missing.
    pub(crate) fn write(self, store: &mut dyn Store, key: &Bytes) -> Result<bool, Halt> {
        self.write_keeping(store, key, 0)
    }

    /// Like [`write`](Self::write), and keeps a hash for its next part even if all its fields expire.
    pub(crate) fn write_early(self, store: &mut dyn Store, key: &Bytes) -> Result<bool, Halt> {
        let kept_until = store.ttl_start().saturating_add(NEXT_PART_MS);
        self.write_keeping(store, key, kept_until)
    }

    /// Like [`write`](Self::write), but builds the collection under a scratch key. The last part replaces
    /// `key` with it.
    pub(crate) fn write_hidden(
        mut self,
        store: &mut dyn Store,
        key: &Bytes,
        is_last: bool,
    ) -> Result<bool, Halt> {
        let scratch = store.scratch_key(key)?;
        if !is_last {
            let expiry = scratch_expiry(store);
            self.expires_at = Some(expiry);
            return self.write_keeping(store, &scratch, expiry);
        }
        let is_complete = self.write(store, &scratch)?;
        // A collection that has expired meanwhile still replaces the key.
        if is_complete && !store.rename(&scratch, key)? {
            store.delete(key)?;
        }
        Ok(is_complete)
    }

    fn write_keeping(
        self,
        store: &mut dyn Store,
        key: &Bytes,
        kept_until: UnixMillis,
    ) -> Result<bool, Halt> {
        if self.kind == Kind::CHUNKED {
            return string::write(store, key, self);
        }
        check_sizes(store, &self.elements)?;
        let mut collection = if self.offset == 0 {
            store.put(key, unfinished(self.kind))?;
            Collection::new(shape(self.kind)?, StoredRows { store, key }).ordered()
        } else {
            match store.get(key)?.filter(|head| head.kind == self.kind) {
                Some(head) => open(store, key, &head)?,
                None => return Ok(false),
            }
        };
        if collection.shape() == Shape::Stream {
            let mut stream = Stream::new(collection);
            if stream.record_count()? < self.offset {
                return Ok(false);
            }
            for element in &self.elements {
                let record = Record::from_element(element);
                let record =
                    record.ok_or_else(|| Error::invalid("a record of the stream is malformed"))?;
                stream.import(&record)?.map_err(Error::invalid)?;
            }
            collection = stream.into_collection();
        } else {
            if collection.len() < self.offset {
                return Ok(false);
            }
            // An earlier attempt may have added the part. The other types ignore repeated members.
            if collection.shape() == Shape::List && collection.len() > self.offset {
                collection.remove_range(self.offset..collection.len())?;
            }
            for element in self.elements {
                collection.add(element)?;
            }
        }
        match collection.save()? {
            Some(value) => {
                store.update(key, value)?;
                lifetime::set_expiry(store, key, self.expires_at, kept_until)?;
            }
            None => drop(store.delete(key)?),
        }
        Ok(true)
    }
}

/// Some rows of a collection from a backup.
///
/// The collection has an empty head until its last rows arrive, so no command sees a part of it.
/// All attempts of a restore write the same rows, and none changes a collection that has its head.
/// A delayed or repeated request is therefore harmless.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restore {
    /// The key of the collection.
    pub key: Bytes,
    /// The type of the collection.
    pub kind: Kind,
    /// Whether these are the first rows, which create the key.
    pub is_first: bool,
    /// The row keys with their values.
    pub rows: Vec<(Bytes, Bytes)>,
    /// With the last rows: the head and the expiry time.
    pub head: Option<(Bytes, Option<UnixMillis>)>,
}

encoded_fields!(Restore {
    key,
    kind,
    is_first,
    rows,
    head
});

impl Restore {
    pub(super) fn apply(self, store: &mut dyn Store) -> Result<(), Halt> {
        let key = &self.key;
        match store.get(key)? {
            None if self.is_first => {
                store.put(key, unfinished(self.kind))?;
                // The namespace's default time to live must not apply.
                store.set_expiry(key, None)?;
            }
            Some(head) if head.kind == self.kind && head.value.is_empty() => {}
            // The collection is complete, or a client has written or deleted the key.
            _ => return Ok(()),
        }
        for (row, value) in self.rows {
            store.set_element(key, &row, Some(value))?;
        }
        (self.head).map_or(Ok(()), |(value, time)| finish(store, key, value, time))
    }
}

pub(super) fn check_sizes(store: &dyn Store, elements: &[Element]) -> Result<(), Halt> {
    let checked = ElementLimits::of(store).check(elements);
    checked.map_err(|max| Limit::ValueLen { max: max as u64 }.into())
}

fn unfinished(kind: Kind) -> Head {
    Head {
        kind,
        ..Head::default()
    }
}

fn finish(
    store: &mut dyn Store,
    key: &Bytes,
    head: Bytes,
    expires_at: Option<UnixMillis>,
) -> Result<(), Halt> {
    store.update(key, head)?;
    store.set_expiry(key, expires_at).map(drop)
}

fn shape(kind: Kind) -> Result<Shape, Halt> {
    Shape::of(kind).ok_or(Halt::Failed(Error::WrongKind))
}

pub(super) fn open<'a>(
    store: &'a mut dyn Store,
    key: &'a Bytes,
    head: &Head,
) -> Result<Collection<StoredRows<'a>>, Halt> {
    if head.value.is_empty() {
        let why = "the restore of the collection has not finished; wait for it, or resume it";
        return Err(Error::invalid(why).into());
    }
    let rows = StoredRows { store, key };
    Ok(Collection::open(shape(head.kind)?, &head.value, rows)?)
}

/// The rows of one key of a [`Store`].
pub(super) struct StoredRows<'a> {
    store: &'a mut dyn Store,
    key: &'a Bytes,
}

impl Rows for StoredRows<'_> {
    type Error = Halt;

    fn get(&mut self, row: &[u8]) -> Result<Option<Bytes>, Halt> {
        self.store.element(self.key, row)
    }

    fn set(&mut self, row: &[u8], value: Option<Bytes>) -> Result<(), Halt> {
        self.store.set_element(self.key, row, value)
    }
}

impl From<Damaged> for Halt {
    fn from(damaged: Damaged) -> Self {
        let why = damaged.to_string();
        Error::Storage { why }.into()
    }
}

impl Encoded for Element {
    fn write(&self, to: &mut Writer) {
        self.member.write(to);
        self.value.write(to);
        to.u64(self.score.to_bits());
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            member: Encoded::read(from)?,
            value: Encoded::read(from)?,
            score: Some(f64::from_bits(from.u64()?)).filter(|score| !score.is_nan())?,
        })
    }
}
