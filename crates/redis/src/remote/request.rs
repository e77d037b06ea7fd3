//! [`Request`]: reads and writes a shard's stored data directly, instead of running Redis commands.
//!
//! Commands across shards, imports, restores and eviction use these requests. Each travels as a
//! *program*, an operation that the shard's leader passes to the interpreter. It works on *heads*,
//! the records at keys, and on the rows of collections.
//!
//! # Format
//! The code has two parts: the text `remote`, and the encoded request. The output has one part.

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_strong::cache::{Candidate, Query};
use ringwood_strong::model::{Error, Kind, Operation, Program, ShardId};
use ringwood_strong::program::{Halt, Head, Store};
use ringwood_wire::{Encoded, encoded_variants};

use super::edit::Edit;
use super::parts::{Part, PartRange, Restore};
use super::patch::{PatchPage, PatchWrite};
use super::read::{Answer, Digest, Read, joined_len};

/// The first part of the code.
const MARKER: &[u8] = b"remote";
/// A fetch stops once it has this many bytes.
const ROWS_LEN_MAX: usize = 1 << 20;

/// The work of one program.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)] // Each variant describes its fields.
pub enum Request {
    /// Reads `rows` of the collection `key`, until about 1 MiB is reached. The output is a list of
    /// optional values, for at least the first row.
    ReadRows { key: Bytes, rows: Vec<Bytes> },
    /// Performs `reads`, until about 1 MiB is reached. The output has an entry for at least the first
    /// one: its answer, or nothing if that has the given digest. The holder of a claim of all keys
    /// [stops the clock](Store::stop_clock) at `time`.
    Fetch {
        reads: Vec<(Read, Option<Digest>)>,
        time: Option<UnixMillis>,
    },
    /// Applies `writes` if the answers to all `reads` have the given digests, and otherwise fails with
    /// [`Error::Conflict`]. `time` is that of the fetches.
    Commit {
        reads: Vec<(Read, Digest)>,
        writes: Vec<Write>,
        time: Option<UnixMillis>,
    },
    /// Calls [`Store::census`] with `query`.
    Census { query: Query },
    /// Calls [`Store::evict`] with `victims`.
    Evict { victims: Vec<Candidate> },
    /// Applies `writes` in order.
    Write { writes: Vec<Write> },
    /// Reads a `range` of the collection `key`. The output is its length and a [`Part`], or nothing
    /// if the key is not a collection.
    ReadPart { key: Bytes, range: PartRange },
    /// Stores a `part` of the collection `key`. The output is false if the part does not continue
    /// the collection.
    WritePart { key: Bytes, part: Part },
    /// Like `WritePart`, for a hash that must outlast its fields until a further part arrives.
    WriteEarlyPart { key: Bytes, part: Part },
    /// Applies an `edit` to the collection `key`. The output is false if its expectation fails.
    Edit { key: Bytes, edit: Edit },
    /// Stores some rows of a collection from a backup.
    Restore { restore: Restore },
    /// Calls [`Store::clear_step`] with `start`, and outputs its result.
    ClearStep { start: Bytes },
    /// Reads about `len_max` bytes of the rows of the collection `key` that follow the row `after`. The output
    /// is an optional [`PatchPage`]. Like the following variants, it needs peer protocol 18.
    ReadPatch {
        key: Bytes,
        after: Option<u64>,
        len_max: u32,
    },
    /// Applies a patch to `key`. The output is false if it does not lead to the state that it names.
    WritePatch { key: Bytes, write: PatchWrite },
    /// Like `WritePart`, but readers see the old value of `key` until a part `is_last`.
    WriteHiddenPart {
        key: Bytes,
        part: Part,
        is_last: bool,
    },
}

encoded_variants!(Request {
    1 => ReadRows { key, rows },
    2 => Write { writes },
    3 => ReadPart { key, range },
    4 => WritePart { key, part },
    5 => Restore { restore },
    16 => Edit { key, edit },
    // The tag 20 is retired.
    21 => Fetch { reads, time },
    22 => Commit { reads, writes, time },
    23 => Census { query },
    24 => Evict { victims },
    33 => WriteEarlyPart { key, part },
    40 => ClearStep { start },
    41 => ReadPatch { key, after, len_max },
    42 => WritePatch { key, write },
    43 => WriteHiddenPart { key, part, is_last },
});

/// A call of the method of [`Store`] with the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Write {
    Put {
        key: Bytes,
        kind: Kind,
        value: Bytes,
        expires_at: Option<UnixMillis>,
    },
    Update {
        key: Bytes,
        value: Bytes,
    },
    SetExpiry {
        key: Bytes,
        time: Option<UnixMillis>,
    },
    Delete {
        key: Bytes,
    },
    Rename {
        key: Bytes,
        to: Bytes,
    },
    SetElement {
        key: Bytes,
        row: Bytes,
        value: Option<Bytes>,
    },
    Clear,
}

encoded_variants!(Write {
    1 => Put { key, kind, value, expires_at },
    2 => Update { key, value },
    3 => SetExpiry { key, time },
    4 => Delete { key },
    5 => Rename { key, to },
    6 => SetElement { key, row, value },
    7 => Clear {},
});

impl Request {
    /// Returns the operation that runs the request on `shard`.
    #[must_use]
    pub fn on(&self, shard: ShardId) -> Operation {
        Operation::Run {
            program: self.program(shard),
        }
    }

    pub(crate) fn program(&self, shard: ShardId) -> Program {
        let code = vec![Bytes::from_static(MARKER), self.to_vec().into()];
        let is_read_only = match self {
            Self::ReadRows { .. }
            | Self::ReadPart { .. }
            | Self::ReadPatch { .. }
            | Self::Fetch { .. }
            | Self::Census { .. } => true,
            Self::Commit { writes, .. } => writes.is_empty(),
            _ => false,
        };
        Program {
            is_optimistic: matches!(
                self,
                Self::Commit { .. } | Self::Fetch { time: Some(_), .. }
            ),
            ..Program::new(shard, code, is_read_only)
        }
    }

    /// Decodes the output of a request. Returns `None` if it is malformed.
    #[must_use]
    pub fn output<T: Encoded>(output: &[Bytes]) -> Option<T> {
        T::decode(output.first()?).ok()
    }

    /// Runs `code` if it is a request. Returns `None` for any other program.
    pub(crate) fn run(code: &[Bytes], store: &mut dyn Store) -> Option<Result<Vec<Bytes>, Halt>> {
        let [marker, encoded] = code else {
            return None;
        };
        (marker == MARKER).then(|| {
            let malformed = |_| Error::invalid("the program is malformed");
            let request = Self::decode(encoded).map_err(malformed)?;
            Ok(vec![request.apply(store)?.into()])
        })
    }

    fn apply(self, store: &mut dyn Store) -> Result<Vec<u8>, Halt> {
        if let Self::Fetch {
            time: Some(time), ..
        }
        | Self::Commit {
            time: Some(time), ..
        } = self
        {
            store.stop_clock(time);
        }
        match self {
            Self::ReadRows { key, rows } => return Ok(read_rows(store, &key, &rows)?.to_vec()),
            Self::ReadPart { key, range } => return Ok(Part::read(store, &key, range)?.to_vec()),
            Self::WritePart { key, part } => return Ok(part.write(store, &key)?.to_vec()),
            Self::WriteEarlyPart { key, part } => {
                return Ok(part.write_early(store, &key)?.to_vec());
            }
            Self::WriteHiddenPart { key, part, is_last } => {
                return Ok(part.write_hidden(store, &key, is_last)?.to_vec());
            }
            Self::ReadPatch {
                key,
                after,
                len_max,
            } => return Ok(PatchPage::read(store, &key, after, len_max as usize)?.to_vec()),
            Self::WritePatch { key, write } => return Ok(write.apply(store, &key)?.to_vec()),
            Self::Fetch { reads, .. } => return Ok(fetch(store, &reads)?.to_vec()),
            Self::Commit { reads, writes, .. } => commit(store, &reads, writes)?,
            Self::ClearStep { start } => return Ok(store.clear_step(start)?.to_vec()),
            Self::Census { query } => return Ok(store.census(query)?.to_vec()),
            Self::Evict { victims } => return Ok(store.evict(&victims)?.to_vec()),
            Self::Edit { key, edit } => return Ok(edit.apply(store, &key)?.to_vec()),
            Self::Write { writes } => writes.into_iter().try_for_each(|one| one.apply(store))?,
            Self::Restore { restore } => restore.apply(store)?,
        }
        Ok(Vec::new())
    }
}

fn fetch(
    store: &mut dyn Store,
    reads: &[(Read, Option<Digest>)],
) -> Result<Vec<Option<Answer>>, Halt> {
    let (mut answers, mut len) = (Vec::new(), 0);
    for (read, known) in reads {
        let answer = read.perform(store)?;
        len += answer.size();
        if len > ROWS_LEN_MAX && !answers.is_empty() {
            break;
        }
        answers.push(
            known
                .is_none_or(|known| known != answer.digest())
                .then_some(answer),
        );
    }
    Ok(answers)
}

fn commit(store: &mut dyn Store, reads: &[(Read, Digest)], writes: Vec<Write>) -> Result<(), Halt> {
    // INVARIANT speculation-1
    for (read, expected) in reads {
        let answer = read.perform(store)?;
        store.spend(answer.size())?;
        if answer.digest() != *expected {
            return Err(Error::Conflict.into());
        }
    }
    writes.into_iter().try_for_each(|one| one.apply(store))
}

fn read_rows(
    store: &mut dyn Store,
    key: &Bytes,
    rows: &[Bytes],
) -> Result<Vec<Option<Bytes>>, Halt> {
    let (mut values, mut len) = (Vec::new(), 0);
    for row in rows {
        let value = store.element(key, row)?;
        len += value.as_ref().map_or(0, Bytes::len);
        if len > ROWS_LEN_MAX && !values.is_empty() {
            break;
        }
        values.push(value);
    }
    Ok(values)
}

/// Replaces a value or a header. The sender has fetched a joined string as a plain value, and never
/// creates one, so `value` is then the whole new string.
fn update(store: &mut dyn Store, key: &Bytes, value: Bytes) -> Result<(), Halt> {
    let Some(old) = store.get(key)?.filter(|head| joined_len(head).is_some()) else {
        return store.update(key, value).map(drop);
    };
    store.put(
        key,
        Head {
            value,
            ..Head::default()
        },
    )?;
    store.set_expiry(key, old.expires_at).map(drop)
}

impl Write {
    /// Returns the key, or `None` if the write concerns every shard.
    pub(crate) const fn key(&self) -> Option<&Bytes> {
        match self {
            Self::Put { key, .. }
            | Self::Update { key, .. }
            | Self::SetExpiry { key, .. }
            | Self::Delete { key }
            | Self::Rename { key, .. }
            | Self::SetElement { key, .. } => Some(key),
            Self::Clear => None,
        }
    }

    fn apply(self, store: &mut dyn Store) -> Result<(), Halt> {
        match self {
            Self::Put {
                key,
                kind,
                value,
                expires_at,
            } => {
                let head = Head {
                    kind,
                    value,
                    expires_at,
                };
                store.put(&key, head)
            }
            Self::Update { key, value } => update(store, &key, value),
            Self::SetExpiry { key, time } => store.set_expiry(&key, time).map(drop),
            Self::Delete { key } => store.delete(&key).map(drop),
            Self::Rename { key, to } => match store.rename(&key, &to)? {
                true => Ok(()),
                // The source has expired on the way to this shard, but it still replaces the target.
                false => store.delete(&to).map(drop),
            },
            // An earlier write has set an expiry time that has passed on the way to this shard.
            Self::SetElement { key, .. } if store.get(&key)?.is_none() => Ok(()),
            Self::SetElement { key, row, value } => store.set_element(&key, &row, value),
            Self::Clear => store.clear(),
        }
    }
}
