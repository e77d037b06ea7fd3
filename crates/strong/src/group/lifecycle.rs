//! Creates, opens, closes, replaces and deletes this node's replica of a shard, its *copy*.
//!
//! `reconcile` compares the copy with the group's description in the topology, and takes the next
//! step. To *found* a group is to write the first record of a new *generation*, which is a fresh
//! start of its Raft log. A *frozen* copy stays stored but does not run. A copy that cannot be read
//! is opened again later, or is replaced by a snapshot from the leader.

mod doubts;
mod receiving;

use std::mem;
use std::time::Duration;

use ringwood_control::topology::GroupMember;
use ringwood_lsm::{Batch, ReadOptions};
use ringwood_protocol::Time;

use super::founding::Start;
use super::interface::{Config, Output};
use super::message::{Body, GroupMessage, Route};
use super::replay::{Before, Step};
use super::replica::Replica;
use super::{Group, mix};
use crate::format::Slot;
use crate::injected_bugs::{Plant, is_planted};
use crate::log::CopyRecord;
use crate::model::{Error, Now};

pub(super) use doubts::Doubt;
pub(super) use receiving::Receiving;

/// A copy that cannot be read is opened again after this time.
const REOPEN_DELAY: Duration = Duration::from_secs(5);
/// A copy that fails twice within this time asks the leader to replace it.
const FAILURE_WINDOW: Duration = Duration::from_secs(60);

/// The node's copy of the shard.
#[derive(Debug)]
pub(super) enum Copy {
    Missing,
    /// The copy is stored. It is frozen unless it is about to be opened.
    Closed(Box<CopyRecord>),
    Starting(Box<Start>),
    Running(Box<Replica>),
    Damaged(Box<Damage>),
}

#[derive(Debug)]
pub(super) struct Damage {
    pub(super) record: CopyRecord,
    pub(super) error: Error,
    pub(super) retry_at: Time,
    is_persistent: bool,
}

impl Copy {
    fn record(&self) -> Option<&CopyRecord> {
        match self {
            Self::Missing => None,
            Self::Closed(record) => Some(record),
            Self::Starting(start) => Some(start.record()),
            Self::Running(replica) => Some(replica.record()),
            Self::Damaged(damage) => Some(&damage.record),
        }
    }

    /// Returns whether an earlier member of this node, which has no copy, still counts as a voter.
    fn awaits_promotion(&self) -> bool {
        self.record().is_some_and(
            |CopyRecord {
                 member, applied, ..
             }| {
                let mut voters = applied
                    .members
                    .voters()
                    .iter()
                    .chain(applied.members.outgoing());
                voters.any(|&one| member.succeeds(one))
            },
        )
    }

    fn slot(&self) -> Option<Slot> {
        self.record().map(|record| record.slot)
    }
}

impl Group {
    /// Takes over a stored slot. Slots arrive in the order of their allocation.
    pub(super) fn adopt(&mut self, record: CopyRecord) {
        if record.is_complete {
            self.garbage.extend(self.copy.slot());
            self.copy = Copy::Closed(Box::new(record));
        } else {
            self.garbage.push(record.slot);
        }
    }

    /// Takes the next step that the configuration calls for.
    pub(super) fn reconcile(&mut self, now: Now, out: &mut Output) {
        let is_obsolete = |receiving: &Receiving| {
            let incoming = &receiving.incoming;
            incoming.expires_at() <= now.monotonic || !self.is_current(incoming.record())
        };
        if self.receiving.as_ref().is_some_and(is_obsolete) {
            self.abandon_snapshot();
        }
        if self.rewriting.is_some() {
            return;
        }
        if self.is_released() {
            return self.delete(now, out);
        }
        if self.receiving.is_some() {
            self.continue_load(out);
        }
        match &self.copy {
            Copy::Starting(_) => return self.continue_replay(out),
            Copy::Running(replica) if self.is_current(replica.record()) => return,
            Copy::Running(_) => self.close(now, out),
            Copy::Damaged(damage) if now.monotonic < damage.retry_at && !self.awaits_founder() => {
                return;
            }
            Copy::Damaged(_) | Copy::Closed(_) | Copy::Missing => {}
        }
        // ORDER: a copy is opened from the disk, which must have all of its earlier writes.
        if !self.is_writing
            && !self.start_rewrite(now, out)
            && let Err(error) = self.start(now)
        {
            self.mark_damaged(now, error);
        }
        self.continue_replay(out);
    }

    fn continue_replay(&mut self, out: &mut Output) {
        let (token, len_max) = (mix(self.seed, 3), self.host.settings.batch_len_max);
        if let Copy::Starting(start) = &mut self.copy
            && !self.is_writing
            && let Some(job) = start.next_job(&self.host.store, token, len_max)
        {
            self.seed = token;
            out.jobs.push(job);
        }
    }

    /// Handles the job of a replay, unless the copy has been replaced since its start.
    pub(super) fn on_replayed(&mut self, now: Now, token: u64, result: Result<Box<Step>, Error>) {
        if let Copy::Starting(start) = &mut self.copy
            && token == self.seed
        {
            match result {
                Ok(step) => start.job_done(step),
                Err(error) => self.mark_damaged(now, error),
            }
        }
    }

    /// Opens the copy if it is current, and otherwise founds the generation if that is allowed.
    fn start(&mut self, now: Now) -> Result<(), Error> {
        let Some(config) = &self.config else {
            return Ok(());
        };
        let (store, group, me) = (&self.host.store, &config.group, identity(config));
        let stored = self.copy.record().cloned();
        let may_found = group.may_found(me) && group.hosts.contains(&me.node);
        let starting = |start| Copy::Starting(Box::new(start));
        self.copy = match stored {
            Some(record) if record.is_lost() && record.generation >= group.generation => {
                return Err(Error::lost_in_repair());
            }
            Some(record) if self.is_current(&record) => {
                let record = store.record(record.slot, &ReadOptions::default())?;
                if record.may_lose_entries {
                    starting(Start::skip(store, config, record)?)
                } else if let Some(replay) = Start::replay(store, config, &record, Before::Opening)?
                {
                    starting(replay)
                } else {
                    self.seed = mix(self.seed, 0);
                    let replica = Replica::open(&self.host, config, record, self.seed, now)?;
                    if replica.is_rolled_back(config) {
                        let why = "the copy was restored from an earlier state and lacks committed entries";
                        return Err(Error::Storage { why: why.into() });
                    }
                    Copy::Running(Box::new(replica))
                }
            }
            Some(record) if !may_found || record.generation >= group.generation => {
                Copy::Closed(Box::new(record))
            }
            // INVARIANT shard-renewal-3: a copy without the seal may lack writes, so it waits for a snapshot.
            Some(record) if let Some(seal) = group.seal => {
                match Start::renew(store, config, &record, seal)? {
                    Some(start) => starting(start),
                    None => Copy::Closed(Box::new(record)),
                }
            }
            None if group.seal.is_some() => Copy::Missing,
            Some(record) if group.founders == [me] && !record.is_lost() => {
                starting(Start::force(store, config, record.slot)?)
            }
            _ if may_found => starting(Start::found(store, group, me, self.copy.slot())),
            _ => Copy::Missing,
        };
        Ok(())
    }

    fn awaits_founder(&self) -> bool {
        self.config
            .as_ref()
            .is_some_and(|config| config.group.founders.is_empty())
    }

    /// Returns whether a copy is a member of the present generation, on the present disk.
    fn is_current(&self, record: &CopyRecord) -> bool {
        self.config.as_ref().is_some_and(|config| {
            record.member.host() == identity(config) && record.generation == config.group.generation
        })
    }

    /// INVARIANT group-4: returns whether the group has no more use for this node's copy.
    fn is_released(&self) -> bool {
        let Some(Config { me, group, .. }) = &self.config else {
            return self.is_destroyed;
        };
        if is_planted(Plant::LeaverDeletesEarly) {
            return !group.target.contains(me);
        }
        // A view that is older than the copy does not know that the node has joined again.
        let is_known = |record: &CopyRecord| {
            (record.generation, record.applied.epoch) <= (group.generation, group.target_since)
        };
        !group.hosts.contains(&me.node) && self.copy.record().is_none_or(is_known)
    }

    fn delete(&mut self, now: Now, out: &mut Output) {
        self.close(now, out);
        self.abandon_snapshot();
        self.garbage.extend(self.copy.slot());
        if let Copy::Starting(start) = mem::replace(&mut self.copy, Copy::Missing) {
            self.garbage.extend(start.replaces());
        }
    }

    /// Stops a running copy, and responds to the requests that wait for it.
    pub(super) fn close(&mut self, now: Now, out: &mut Output) {
        self.copy = match mem::replace(&mut self.copy, Copy::Missing) {
            Copy::Running(replica) => Copy::Closed(Box::new(replica.close(now, out))),
            other => other,
        };
    }

    /// Sets a copy that is not running aside, because it cannot be read.
    pub(super) fn mark_damaged(&mut self, now: Now, error: Error) {
        let record = match &self.copy {
            Copy::Starting(start) => start.old_record(),
            other => other.record(),
        };
        let Some(record) = record.cloned() else {
            return;
        };
        let now = now.monotonic;
        let is_persistent =
            (self.failed_at.replace(now)).is_some_and(|at| now.since(at) < FAILURE_WINDOW);
        if !is_persistent {
            tracing::error!(
                group = %self.id, %error,
                "this node's copy of the shard is unavailable; if the error persists, the leader replaces the copy"
            );
        }
        self.copy = Copy::Damaged(Box::new(Damage {
            record,
            error,
            retry_at: now.after(REOPEN_DELAY),
            is_persistent,
        }));
    }

    /// Passes a message to the member that it addresses, or tells the sender that there is none.
    pub(super) fn dispatch(&mut self, now: Now, message: GroupMessage, out: &mut Output) {
        let Some(config) = &self.config else {
            return;
        };
        let route = Route::back(&message);
        let is_for_me = message.to.host() == identity(config)
            && (message.generation == config.group.generation
                || is_planted(Plant::OldGenerationHeard));
        let member = (self.copy.record()).filter(|record| self.is_current(record));
        let member = member.map(|record| record.member);
        let reply = match message.body {
            Body::Chunk { chunk } if is_for_me => return self.on_chunk(now, route, chunk, out),
            Body::Chunk { chunk } => Body::Receipt {
                receipt: chunk.refusal(),
            },
            _ if !is_for_me => return,
            body if member == Some(message.to) && matches!(self.copy, Copy::Running(_)) => {
                let from = message.from;
                self.with_replica(now, out, |replica, turn| replica.receive(from, body, turn));
                return;
            }
            Body::Raft { message: raft, .. } if raft.is_of_leader() => {
                let is_damaged = member == Some(message.to)
                    && matches!(&self.copy, Copy::Damaged(damage) if damage.is_persistent);
                if !is_damaged && member.is_some_and(|own| own.joined >= message.to.joined) {
                    return;
                }
                Body::Missing { is_damaged }
            }
            _ => return,
        };
        out.messages.push(route.carry(reply));
    }

    /// Adds the changes that do not belong to a running copy.
    pub(super) fn write_lifecycle(&mut self, now: Now, batch: &mut Batch) {
        let len_max = self.host.settings.batch_len_max;
        if let Copy::Starting(start) = &mut self.copy
            && let Err(error) = start.write(&self.host.store, batch, len_max)
        {
            self.mark_damaged(now, error);
        }
        let store = &self.host.store;
        if let Some(Receiving { incoming, .. }) = &mut self.receiving
            && incoming.has_writes()
            && (store.db.is_disk_full() || incoming.write(store, batch, len_max).is_err())
        {
            self.abandon_snapshot();
        }
        for slot in mem::take(&mut self.garbage) {
            self.host.store.delete_slot(batch, slot);
            self.deleting.push(slot);
        }
    }

    pub(super) fn lifecycle_written(&mut self, now: Now, out: &mut Output) {
        if let Copy::Starting(start) = &mut self.copy
            && start.written()
        {
            self.deleting.extend(start.replaces());
            self.copy = Copy::Closed(Box::new(start.record().clone()));
        }
        // The node's repair task reports success once a damaged slot is released. The release therefore waits
        // until the earlier member of this node no longer counts as a voter.
        while let Some(slot) = self.deleting.pop_if(|_| !self.copy.awaits_promotion()) {
            self.host.store.release(slot);
        }
        self.chunks_written(now, out);
        self.reconcile(now, out);
    }
}

/// Returns the node and the disk under which this node takes part in the group.
fn identity(config: &Config) -> GroupMember {
    if is_planted(Plant::WipedMemberKeepsIdentity) {
        let mut founders = config.group.founders.iter().copied();
        return (founders.find(|founder| founder.node == config.me.node)).unwrap_or(config.me);
    }
    config.me
}
