//! One replica's copy of a shard: the state machine that a Raft group replicates.
#![allow(unused_variables, dead_code)]

mod interface;
mod job;
mod request;

pub use interface::{Barrier, Context, Output, RequestId, StateStore};
pub use job::{Job, JobResult};
pub use request::{ShardRequest, ShardResponse};

use ringwood_lsm::Batch;
use ringwood_protocol::Time;

use crate::format::Slot;
use crate::model::{Error, Revision, ShardId, Sharding, Usage};

/// One replica's copy of a shard.
#[derive(Debug)]
pub struct Shard {}

impl Shard {
    /// Opens the copy of shard `id` in `slot`, whose stored state includes the entries up to
    /// `applied`. An unused slot is an empty shard. This reads a few rows from the disk.
    ///
    /// # Errors
    /// [`Error::Storage`].
    pub fn open(
        store: StateStore,
        slot: Slot,
        id: ShardId,
        sharding: Sharding,
        applied: Revision,
    ) -> Result<Self, Error> {
        unimplemented!()
    }

    /// Applies the committed entry at `revision`. `entry` is `None` for Raft's own entries, and for
    /// a jump of the index. This never reads the disk.
    ///
    /// # Errors
    /// [`Error::Storage`] if the entry is malformed. The shard is unchanged.
    pub fn apply(&mut self, revision: Revision, entry: Option<&[u8]>) -> Result<(), Error> {
        unimplemented!()
    }

    /// Returns the revision of the last applied entry.
    #[must_use]
    pub fn applied(&self) -> Revision {
        unimplemented!()
    }

    /// Returns the memory, in bytes, that applied changes occupy until they are written.
    #[must_use]
    pub fn unwritten_len(&self) -> usize {
        unimplemented!()
    }

    /// Adds the state at revision `up_to` to `batch`. The group stores `up_to` as the applied index
    /// in the same batch, and calls [`written`](Self::written) before it calls this again.
    ///
    /// `up_to` is the applied revision. A sole voter may instead name an entry that it has appended,
    /// since storing that entry commits it.
    ///
    /// # Errors
    /// The error of [`Batch::put`].
    pub fn write(&mut self, batch: &mut Batch, up_to: Revision) -> ringwood_lsm::Result<()> {
        unimplemented!()
    }

    /// Reports that the engine has stored the batch of the latest [`write`](Self::write).
    pub fn written(&mut self) {
        unimplemented!()
    }

    /// Starts to evaluate requests as the leader of `term`. The group calls this once it has applied
    /// an entry of that term. This reads the leases and the unfinished transactions from the disk.
    ///
    /// # Errors
    /// [`Error::Storage`]. The shard does not lead.
    pub fn lead(
        &mut self,
        context: Context,
        term: u64,
        out: &mut Vec<Output>,
    ) -> Result<(), Error> {
        unimplemented!()
    }

    /// Stops leading, forgets the uncommitted entries, and responds to the requests that wait here.
    pub fn step_down(&mut self, out: &mut Vec<Output>) {
        unimplemented!()
    }

    /// Serves a request other than [`ShardRequest::Events`]. Exactly one [`Output::Respond`] follows,
    /// by `deadline` unless it waits for a job or a barrier.
    ///
    /// A leader calls this for every request as it arrives, and the barrier of the response makes a
    /// read linearizable. Any other replica calls it for a read once the applied state is as fresh as
    /// the read's mode requires. Its responses have no barrier, and are [`Error::NotLeader`] if the
    /// read meets a lock or an overdue key.
    pub fn request(
        &mut self,
        context: Context,
        id: RequestId,
        request: ShardRequest,
        deadline: Time,
        out: &mut Vec<Output>,
    ) {
        unimplemented!()
    }

    /// Continues the work that waited for a job. It ignores the job of a shard that was replaced.
    pub fn job_done(&mut self, context: Context, result: JobResult, out: &mut Vec<Output>) {
        unimplemented!()
    }

    /// Returns the time at which to call [`wake`](Self::wake), if any timer runs.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Time> {
        unimplemented!()
    }

    /// Runs the timers that are due.
    pub fn wake(&mut self, context: Context, out: &mut Vec<Output>) {
        unimplemented!()
    }

    /// Returns the amount of data at the applied revision.
    #[must_use]
    pub fn usage(&self) -> Usage {
        unimplemented!()
    }

    /// Returns the number of prepared transactions, which hold locks, at the applied revision.
    #[must_use]
    pub fn prepared(&self) -> usize {
        unimplemented!()
    }

    /// Reads the whole state at the applied revision, and returns its hash. Replicas with the same
    /// applied revision have the same hash.
    ///
    /// # Errors
    /// [`Error::Storage`].
    pub fn digest(&self) -> Result<u64, Error> {
        unimplemented!()
    }
}
