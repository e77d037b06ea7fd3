//! Reads and applies [patches](CollectionPatch), with which a mirror copies a collection row for row.
//!
//! A patch that exceeds one request arrives in *pieces*. They collect under the target's scratch key, which
//! no reader sees. The last piece of a whole patch renames that key. The last piece of any other patch
//! applies all collected rows to the target in one write.
//!
//! The rows come from a client. A command checks each node of a tree when it reads the node, so invalid rows
//! spoil only their own collection. Scans join the chunks of strings, so those are checked here.
//!
//! # Invariant
//! - `patch-1`: a patch leaves its key either unchanged, or with the size and the checksum that it names.

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_strong::model::{
    Chunked, CollectionId, CollectionPatch, Error, Kind, Limit, Revision, RowChange, row_number,
};
use ringwood_strong::program::{Halt, Head, Store};
use ringwood_wire::{Encoded, encoded_fields};

use crate::collection::{Shape, is_valid_head};

/// How long a scratch key waits for the next request of its copy, in milliseconds. A client retries for a
/// few minutes, and the rows of an abandoned copy count towards the quota until then.
const SCRATCH_TTL_MS: u64 = 10 * 60 * 1000;
/// The bytes of collected rows that are read at once.
const COLLECTED_PAGE_LEN: usize = 1 << 20;

/// The state of a collection, and some of its rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PatchPage {
    /// The state and the rows.
    pub patch: CollectionPatch,
    /// The id of the collection.
    pub id: CollectionId,
    /// The revision of the collection's latest write.
    pub revision: Revision,
    /// The last row that the page covers, if further rows may follow.
    pub resume_after: Option<u64>,
}

encoded_fields!(PatchPage {
    patch,
    id,
    revision,
    resume_after
});

/// A request to apply a patch, or one piece of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PatchWrite {
    /// The patch. Of the pieces before the last one, only the type, `is_whole` and the rows count.
    pub patch: CollectionPatch,
    /// The key whose collection the patch moves and changes, instead of that of the target.
    pub moved_from: Option<Bytes>,
    /// The position of the piece, unless the patch has only this one.
    pub piece: Option<Piece>,
}

encoded_fields!(PatchWrite {
    patch,
    moved_from,
    piece
});

/// The position of one request among those of a patch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Piece {
    /// A random number that all pieces of the patch share.
    pub id: u32,
    /// The number of earlier pieces.
    pub number: u32,
    /// Whether the piece completes the patch.
    pub is_last: bool,
}

encoded_fields!(Piece {
    id,
    number,
    is_last
});

/// The header of a scratch key that collects pieces.
#[derive(Clone, Copy, Debug, Default)]
struct Collected {
    id: u32,
    pieces: u32,
    is_whole: bool,
    /// The length that a string needs for the rows so far, in bytes.
    string_len: u64,
}

encoded_fields!(Collected {
    id,
    pieces,
    is_whole,
    string_len
});

impl PatchPage {
    /// Reads about `len_max` bytes of the rows that follow the row `after`, or none if `len_max` is 0.
    /// Returns `None` if `key` is no collection.
    pub(super) fn read(
        store: &mut dyn Store,
        key: &Bytes,
        after: Option<u64>,
        len_max: usize,
    ) -> Result<Option<Self>, Halt> {
        let Some((head, summary)) = store.get(key)?.zip(store.row_summary(key)?) else {
            return Ok(None);
        };
        if head.value.is_empty() {
            let why = "the restore of the collection has not finished; wait for it, or resume it";
            return Err(Error::invalid(why).into());
        }
        let (rows, resume_after) = match len_max {
            0 => (Vec::new(), None),
            _ => read_rows(store, key, after, len_max)?,
        };
        let patch = CollectionPatch {
            kind: head.kind,
            header: head.value,
            expires_at: head.expires_at,
            rows_len: summary.len,
            checksum: summary.checksum,
            is_whole: len_max > 0 || summary.len == 0,
            rows,
        };
        Ok(Some(Self {
            patch,
            id: summary.id,
            revision: summary.revision,
            resume_after,
        }))
    }
}

impl PatchWrite {
    /// Applies the patch to `key`. Returns false, and changes nothing, if the result is not the state that the
    /// patch names, or if an earlier piece is missing.
    pub(super) fn apply(self, store: &mut dyn Store, key: &Bytes) -> Result<bool, Halt> {
        store.mark();
        let is_applied = self.write(store, key)?;
        // INVARIANT patch-1
        if !is_applied {
            store.undo();
        }
        Ok(is_applied)
    }

    fn write(mut self, store: &mut dyn Store, key: &Bytes) -> Result<bool, Halt> {
        let string_len = check_rows(&self.patch)?;
        let Some(piece) = self.piece else {
            check_header(store, &mut self.patch, string_len)?;
            if self.patch.is_whole {
                store.put(key, empty(self.patch.kind, None))?;
            }
            return self.complete(store, key);
        };
        let scratch = store.scratch_key(key)?;
        let Some(mut collected) = self.open(store, &scratch, piece)? else {
            return Ok(false);
        };
        collected.string_len = collected.string_len.max(string_len);
        if !piece.is_last {
            return self.collect(store, &scratch, collected).and(Ok(true));
        }
        check_header(store, &mut self.patch, collected.string_len)?;
        if self.patch.is_whole {
            store.rename(&scratch, key)?;
        } else {
            let mut rows = take_collected(store, &scratch)?;
            rows.append(&mut self.patch.rows);
            self.patch.rows = rows;
        }
        self.complete(store, key)
    }

    /// Starts to collect pieces, or checks that `scratch` has all pieces before `piece`.
    fn open(
        &self,
        store: &mut dyn Store,
        scratch: &Bytes,
        piece: Piece,
    ) -> Result<Option<Collected>, Halt> {
        let CollectionPatch { kind, is_whole, .. } = self.patch;
        if piece.number == 0 {
            store.put(scratch, empty(kind, Some(scratch_expiry(store))))?;
            return Ok(Some(Collected {
                id: piece.id,
                is_whole,
                ..Collected::default()
            }));
        }
        let head = store.get(scratch)?.filter(|head| head.kind == kind);
        let collected = head.and_then(|head| Collected::decode(head.value.get(1..)?).ok());
        let expected = (piece.id, piece.number, is_whole);
        Ok(collected.filter(|one| (one.id, one.pieces, one.is_whole) == expected))
    }

    /// Adds the rows to `scratch`. Unless the patch is whole, each value there is an encoded option, because
    /// the target may have a row that the patch deletes.
    fn collect(
        self,
        store: &mut dyn Store,
        scratch: &Bytes,
        mut collected: Collected,
    ) -> Result<(), Halt> {
        for (number, mut value) in self.patch.rows {
            if !collected.is_whole {
                value = Some(value.to_vec().into());
            }
            store.set_element(scratch, &number.to_be_bytes(), value)?;
        }
        collected.pieces = collected.pieces.saturating_add(1);
        // No header of a collection starts with 0, so no command opens the scratch key.
        store.update(scratch, [&[0], &collected.to_vec()[..]].concat().into())?;
        let expiry = scratch_expiry(store);
        store.set_expiry(scratch, Some(expiry)).map(drop)
    }

    /// Writes the last rows and the header to `key`, and returns whether the result is the named state.
    fn complete(self, store: &mut dyn Store, key: &Bytes) -> Result<bool, Halt> {
        let mut patch = self.patch;
        if !patch.is_whole {
            let base = self.moved_from.as_ref().unwrap_or(key);
            if !may_continue(store, base, &mut patch)? {
                return Ok(false);
            }
            store.rename(base, key)?;
        }
        for (number, value) in std::mem::take(&mut patch.rows) {
            store.set_element(key, &number.to_be_bytes(), value)?;
        }
        if patch.is_whole && patch.has_assumed_checksum() {
            store.adopt_checksum(key, patch.checksum)?;
        }
        let result = store.row_summary(key)?;
        if result.is_none_or(|rows| (rows.len, rows.checksum) != (patch.rows_len, patch.checksum)) {
            return Ok(false);
        }
        store.update(key, patch.header)?;
        if store.get(key)?.and_then(|head| head.expires_at) != patch.expires_at {
            store.set_expiry(key, patch.expires_at)?;
        }
        Ok(true)
    }
}

/// Returns the time at which a scratch key that is written now expires.
pub(super) fn scratch_expiry(store: &dyn Store) -> UnixMillis {
    store.ttl_start().saturating_add(SCRATCH_TTL_MS)
}

/// Returns whether `patch` can change the collection `base` in place. A string never shrinks in place, and
/// never becomes joined again.
fn may_continue(
    store: &mut dyn Store,
    base: &Bytes,
    patch: &mut CollectionPatch,
) -> Result<bool, Halt> {
    let Some((head, rows)) = store.get(base)?.zip(store.row_summary(base)?) else {
        return Ok(false);
    };
    if head.kind != patch.kind || !rows.has_checksum {
        return Ok(false);
    }
    if patch.kind != Kind::CHUNKED {
        return Ok(true);
    }
    let (Ok(old), Ok(mut new)) = (Chunked::decode(&head.value), Chunked::decode(&patch.header))
    else {
        return Ok(false);
    };
    new.is_joined &= old.is_joined;
    patch.header = new.to_vec().into();
    Ok(new.len >= old.len)
}

/// Checks the sizes of chunks, and returns the length that a string needs to contain them.
fn check_rows(patch: &CollectionPatch) -> Result<u64, Error> {
    if patch.kind != Kind::CHUNKED {
        return Shape::of(patch.kind).map(|_| 0).ok_or(Error::WrongKind);
    }
    let mut string_len = 0;
    for (number, value) in &patch.rows {
        let Some(chunk) = value else { continue };
        if !(1..=Chunked::CHUNK_LEN).contains(&chunk.len()) {
            return Err(Error::invalid(
                "a row of a string must have 1 to 4096 bytes",
            ));
        }
        let start = number.saturating_mul(Chunked::CHUNK_LEN as u64);
        string_len = start.saturating_add(chunk.len() as u64).max(string_len);
    }
    Ok(string_len)
}

/// Checks the header, and adapts that of a string to the limits of this namespace.
fn check_header(
    store: &dyn Store,
    patch: &mut CollectionPatch,
    string_len: u64,
) -> Result<(), Error> {
    let malformed = || Error::invalid("the header of the patch is malformed, or lacks its rows");
    if let Some(shape) = Shape::of(patch.kind) {
        let is_valid = is_valid_head(shape, &patch.header, patch.rows_len);
        return is_valid.then_some(()).ok_or_else(malformed);
    }
    let header = Chunked::decode(&patch.header).ok();
    let header = header.filter(|header| header.len as u64 >= string_len);
    let mut header = header.ok_or_else(malformed)?;
    header.is_joined &= header.len <= store.value_len_max() && store.may_join();
    let max = store.string_len_max().max(store.value_len_max());
    if header.len > max {
        return Err(Limit::ValueLen { max: max as u64 }.into());
    }
    patch.header = header.to_vec().into();
    Ok(())
}

/// Deletes `scratch`, and returns the changes of rows that it has collected.
fn take_collected(store: &mut dyn Store, scratch: &Bytes) -> Result<Vec<RowChange>, Halt> {
    let mut changes = Vec::new();
    let mut after = None;
    loop {
        let (rows, resume_after) = read_rows(store, scratch, after, COLLECTED_PAGE_LEN)?;
        for (number, encoded) in rows {
            let value = encoded.and_then(|encoded| Option::decode(&encoded).ok());
            changes.push((number, value.ok_or(Error::WrongKind)?));
        }
        after = resume_after;
        if after.is_none() {
            return store.delete(scratch).and(Ok(changes));
        }
    }
}

fn read_rows(
    store: &mut dyn Store,
    key: &Bytes,
    after: Option<u64>,
    len_max: usize,
) -> Result<(Vec<RowChange>, Option<u64>), Halt> {
    let after = after.map(u64::to_be_bytes);
    let page = store.stored_rows(key, after.as_ref().map(|row| &row[..]), len_max)?;
    let numbered = |(row, value): (Bytes, Bytes)| Some((row_number(&row)?, Some(value)));
    let rows = page.rows.into_iter().filter_map(numbered).collect();
    Ok((rows, page.resume_after.as_deref().and_then(row_number)))
}

fn empty(kind: Kind, expires_at: Option<UnixMillis>) -> Head {
    Head {
        kind,
        value: Bytes::new(),
        expires_at,
    }
}
