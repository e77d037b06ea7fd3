//! Programs: commands that the leader of a shard runs without understanding them.
//!
//! A [`Program`](crate::model::Program) is an operation of a transaction. The leader passes its code
//! to the node's [`Interpreter`], which reads and writes the shard through a [`Store`]. Only the
//! resulting effects are logged, so followers never run a program.
//!
//! A key has a [`Head`]. It holds either a plain value, or the header of a collection whose
//! *elements* are separate rows. The interpreter defines the meaning of headers and elements. The
//! store frees the elements when their head is replaced, deleted or expired.
//!
//! The leader may discard a run and start it again, for example after a read has missed the cache.
//! An interpreter must therefore have no effects outside of the store.
//!
//! A run starts on the shard's lane. If it exceeds a budget of work, it is discarded and starts again
//! on another thread. The store counts its own work, and the interpreter [reports](Store::spend) the rest.

mod memory;
#[cfg(test)]
mod script;

use std::fmt::Debug;
use std::ops::ControlFlow;

use bytes::Bytes;
use ringwood_env::UnixMillis;
use ringwood_wire::encoded_fields;

use crate::cache::{Candidate, Census, Query};
use crate::model::{Error, KeyRange, Kind, Limit, Record, RowPage, RowSummary};

pub use memory::MemoryStore;
#[cfg(test)]
pub(crate) use script::Script;

/// The work of reading or writing one row. One unit is about the cost of processing one byte.
pub const ROW_WORK: usize = 1024;

/// The default budget of an evaluation on a lane, which takes a few milliseconds.
pub const STEP_WORK: usize = 4096 * ROW_WORK;

/// Runs the code of programs.
pub trait Interpreter: Debug + Send + Sync {
    /// Runs `code`, and returns its output. The output may have up to
    /// [`OUTPUT_LEN_MAX`](crate::model::limits::OUTPUT_LEN_MAX) bytes, unless the transaction
    /// [may be large](crate::model::Transaction::may_be_large).
    ///
    /// # Errors
    /// Any error discards all writes of the program.
    fn run(&self, code: &[Bytes], store: &mut dyn Store) -> Result<Vec<Bytes>, Halt>;

    /// Recognizes code that only [puts](Store::put) one plain value, whatever
    /// the key holds. The leader may then store the value and return the output without a run.
    fn as_plain_put(&self, _code: &[Bytes]) -> Option<PlainPut> {
        None
    }

    /// Returns up to `limit` keys that a run will probably read. The leader reads them from the disk together.
    fn likely_keys(&self, _code: &[Bytes], _limit: usize) -> Vec<Bytes> {
        Vec::new()
    }
}

/// The meaning of a program that only stores one value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlainPut {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// The time to live, in milliseconds.
    pub ttl_ms: Option<u64>,
    /// The only part of the program's output, if the value is stored.
    pub output: Bytes,
}

/// The interpreter of a node that runs no programs.
#[derive(Clone, Copy, Debug)]
pub struct NoInterpreter;

impl Interpreter for NoInterpreter {
    fn run(&self, _: &[Bytes], _: &mut dyn Store) -> Result<Vec<Bytes>, Halt> {
        Err(Error::invalid("this node has no interpreter for programs").into())
    }
}

/// The keys of one shard, as a program sees them. Reads see the program's own writes.
///
/// Every method that returns a [`Halt`] may fail because of a read. A write is also
/// [refused](Halt::refusal) if the key is invalid or belongs to another shard, if a limit or the quota
/// is reached, or if the program is read-only. A refused write may be incomplete, so the interpreter
/// must then fail or call [`undo`](Self::undo).
///
/// A command that changes elements should end by [updating](Self::update) their header. It is refused
/// there if it needs space that the shard lacks. Otherwise the whole program fails at its end.
#[allow(clippy::missing_errors_doc)] // The errors are the same for all methods.
pub trait Store {
    /// Returns the time up to which keys have expired. It is constant during a run.
    fn now(&self) -> UnixMillis;

    /// Returns the time at which a new TTL starts. It is later than [`now`](Self::now) while the
    /// clocks of the nodes disagree.
    fn ttl_start(&self) -> UnixMillis;

    /// Returns a seed for the random choices of this run.
    fn seed(&self) -> u64;

    /// Returns the maximum size of a plain value, in bytes. Headers and elements are limited only by
    /// the size of a log entry.
    fn value_len_max(&self) -> usize;

    /// Returns the maximum size of a [chunked](crate::model::Chunked) string, in bytes, or 0 if the
    /// program must store none.
    fn string_len_max(&self) -> usize {
        0
    }

    /// Returns whether a string within the limit for plain values may be chunked, as a
    /// [joined](crate::model::Chunked::is_joined) string.
    fn may_join(&self) -> bool {
        false
    }

    /// Returns whether `key` may become a chunked string. That would drop a lease or a media type.
    fn may_chunk(&mut self, _key: &Bytes) -> Result<bool, Halt> {
        Ok(false)
    }

    /// Reads the head of `key`. The leader deletes an expired key before the run that counts, but a
    /// head whose time has passed can still appear while it is locked or many keys expire at once.
    fn get(&mut self, key: &Bytes) -> Result<Option<Head>, Halt>;

    /// Announces that the program will read `keys`, so that a remote store can fetch them together.
    fn prefetch(&mut self, _keys: &[Bytes]) -> Result<(), Halt> {
        Ok(())
    }

    /// Replaces `key`, including its elements, lease and media type. A new collection has no
    /// elements. A head without an expiry time gets the namespace's default, and a time that has
    /// passed deletes the key.
    fn put(&mut self, key: &Bytes, head: Head) -> Result<(), Halt>;

    /// Replaces the value or the header of `key` and keeps everything else. Returns whether the key
    /// exists.
    fn update(&mut self, key: &Bytes, value: Bytes) -> Result<bool, Halt>;

    /// Sets or removes the expiry time of `key`. A time that has passed deletes the key. Returns
    /// whether the key existed.
    fn set_expiry(&mut self, key: &Bytes, time: Option<UnixMillis>) -> Result<bool, Halt>;

    /// Deletes `key` with its elements, in constant time. Returns whether it existed.
    fn delete(&mut self, key: &Bytes) -> Result<bool, Halt>;

    /// Moves `from` with everything that it has to `to`, which is replaced. Takes constant time.
    /// Returns whether `from` existed.
    fn rename(&mut self, from: &Bytes, to: &Bytes) -> Result<bool, Halt>;

    /// Reads the element `row` of `key`. Only a collection has elements.
    fn element(&mut self, key: &Bytes, row: &[u8]) -> Result<Option<Bytes>, Halt>;

    /// Sets the element `row` of the collection `key`, or deletes it if `value` is `None`. This counts
    /// as a write of the key. It is refused unless the key is a collection.
    fn set_element(&mut self, key: &Bytes, row: &[u8], value: Option<Bytes>) -> Result<(), Halt>;

    /// Returns the size and the checksum of the elements of `key`, or `None` if it is no collection.
    /// Only the store of a shard has this and the next three methods.
    fn row_summary(&mut self, _key: &Bytes) -> Result<Option<RowSummary>, Halt> {
        Err(no_patches())
    }

    /// Reads about `len_max` bytes of the elements of `key` that follow the row `after`. Unlike all other
    /// reads, it ignores the program's own writes of elements.
    fn stored_rows(
        &mut self,
        _key: &Bytes,
        _after: Option<&[u8]>,
        _len_max: usize,
    ) -> Result<RowPage, Halt> {
        Err(no_patches())
    }

    /// Gives the collection `key` the checksum of the collection from which all its rows were copied.
    fn adopt_checksum(&mut self, _key: &Bytes, _checksum: u64) -> Result<(), Halt> {
        Err(no_patches())
    }

    /// Returns the hidden key under which a replacement of `key` is built, and lets this program create it.
    fn scratch_key(&mut self, _key: &Bytes) -> Result<Bytes, Halt> {
        Err(no_patches())
    }

    /// Calls `visit` for the keys in `range`, in ascending order, until it breaks.
    ///
    /// It is refused with [`Limit::KeysVisited`] once the program has passed over too many keys,
    /// counting deleted ones that have not been compacted.
    fn keys(&mut self, range: &KeyRange, visit: &mut KeyVisitor<'_>) -> Result<(), Halt>;

    /// Returns the number of keys in the shard, in constant time.
    fn key_count(&mut self) -> Result<u64, Halt>;

    /// Deletes all keys of the shard. The time does not depend on their number. Leases stay, and
    /// watches of the shard must read their keys again.
    ///
    /// A shard that keeps versions deletes each key instead, and refuses if their records exceed the
    /// limits of one write.
    fn clear(&mut self) -> Result<(), Halt>;

    /// Deletes a bounded number of keys from `start` on, as one step of a [`clear`](Self::clear) that is
    /// too large. Returns the start of the next step, or `None` after the last key.
    fn clear_step(&mut self, _start: Bytes) -> Result<Option<Bytes>, Halt> {
        self.clear().map(|()| None)
    }

    /// Treats the stored keys that expire after `time` as alive for the rest of the run. `time` must not
    /// precede the client's request.
    fn stop_clock(&mut self, _time: UnixMillis) {}

    /// Sets whether [`get`](Self::get) counts as a use of its key, as it does at the start of a run.
    fn count_uses(&mut self, _counts: bool) {}

    /// Returns a lower bound on the milliseconds since the latest use of `key`.
    fn idle_ms(&self, _key: &Bytes) -> u64 {
        0
    }

    /// Describes the shard for an [eviction](crate::cache).
    fn census(&mut self, _query: Query) -> Result<Census, Halt> {
        Ok(Census::default())
    }

    /// Deletes the `victims` that have not been used since their census, and returns their number.
    fn evict(&mut self, _victims: &[Candidate]) -> Result<u64, Halt> {
        Ok(0)
    }

    /// Announces a command that need not be atomic with the earlier ones, so that a split between their
    /// keys would cost nothing.
    fn begin_independent(&mut self) {}

    /// Returns the size of the writes that the run holds in memory, in bytes.
    fn written_len(&self) -> usize {
        0
    }

    /// Returns whether a script should continue after a command has ended with [`Halt::WouldBlock`]. The
    /// run is discarded anyway, but a remote store learns which further data it lacks.
    fn looks_ahead(&mut self) -> bool {
        false
    }

    /// Sets the point to which [`undo`](Self::undo) returns.
    fn mark(&mut self);

    /// Discards the writes since the latest [`mark`](Self::mark). Without a mark it does nothing.
    fn undo(&mut self);

    /// Returns whether the program has done enough work for one run. A program that consists of
    /// independent commands should then stop, and report how far it got.
    fn is_spent(&self) -> bool;

    /// Reports `work` that the interpreter is about to do, in the unit of [`ROW_WORK`]. It fails with
    /// [`Halt::WouldBlock`] if the run must move to another thread, or if its request has ended.
    fn spend(&mut self, _work: usize) -> Result<(), Halt> {
        Ok(())
    }

    /// Returns the work that the run can still [spend](Self::spend) before it restarts on another
    /// thread, or `None` if it has no budget.
    fn budget_left(&self) -> Option<usize> {
        None
    }

    /// Returns whether the shard has all keys of its namespace.
    fn is_only_shard(&self) -> bool {
        true
    }

    /// Returns whether the program has written `key` while other clients wait for it. They get their
    /// turn when the program ends, so an independent command should not take from the key before that.
    fn has_written_for_waiters(&self, _key: &[u8]) -> bool {
        false
    }
}

/// Receives a key and its kind, and returns whether to continue.
pub type KeyVisitor<'a> = dyn FnMut(&[u8], Kind) -> ControlFlow<()> + 'a;

/// The part of a key's record that a program sees.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Head {
    /// Whether the key is a plain value or a collection, and of which type.
    pub kind: Kind,
    /// The plain value, the header of the collection, or the manifest of the large value.
    pub value: Bytes,
    /// The time at which the key expires.
    pub expires_at: Option<UnixMillis>,
}

encoded_fields!(Head {
    kind,
    value,
    expires_at
});

impl From<Record> for Head {
    fn from(record: Record) -> Self {
        Self {
            kind: record.kind(),
            value: record.value,
            expires_at: record.expires_at,
        }
    }
}

/// The reason why an evaluation stopped early.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Halt {
    /// The data is not in memory, or the evaluation is too long for its thread. The evaluation is
    /// discarded, and runs again later.
    WouldBlock,
    /// A read failed, or a request was refused.
    Failed(Error),
}

impl Halt {
    /// Returns the error if it concerns only the present command, so that the program may
    /// [undo](Store::undo) the command and continue.
    ///
    /// # Errors
    /// The halt itself if it must end the run.
    pub fn refusal(self) -> Result<Error, Self> {
        match self {
            Self::WouldBlock | Self::Failed(Error::Storage { .. }) => Err(self),
            Self::Failed(error) => Ok(error),
        }
    }

    /// Returns the error of a read that may wait for the disk.
    pub(crate) fn into_error(self) -> Error {
        match self {
            Self::WouldBlock => storage_error(&ringwood_lsm::Error::WouldBlock),
            Self::Failed(error) => error,
        }
    }
}

impl From<Error> for Halt {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl From<Limit> for Halt {
    fn from(limit: Limit) -> Self {
        Self::Failed(limit.into())
    }
}

impl From<ringwood_lsm::Error> for Halt {
    fn from(error: ringwood_lsm::Error) -> Self {
        match error {
            ringwood_lsm::Error::WouldBlock => Self::WouldBlock,
            error => Self::Failed(storage_error(&error)),
        }
    }
}

fn no_patches() -> Halt {
    Error::invalid("this store cannot copy collections").into()
}

fn storage_error(error: &ringwood_lsm::Error) -> Error {
    let why = error.to_string();
    Error::Storage { why }
}
