//! Replaces a node's copy of a shard by a snapshot that the leader sends.
//!
//! The snapshot fills a new *slot*, the key prefix under which a copy stores its rows. This module
//! decides whether to accept an offered snapshot, and switches to the new slot once it is complete.
//! `snapshot::receive` stores the chunks.

use super::Copy;
use crate::format::Slot;
use crate::group::founding::Start;
use crate::group::job::{Done, Job};
use crate::group::message::{Body, Route};
use crate::group::{Group, Output};
use crate::log::CopyRecord;
use crate::model::Now;
use crate::snapshot::{Chunk, Content, Incoming, Load};

/// This many chunks of a snapshot go through the engine's log. An ingestion starts with a flush, which
/// would cost a small shard more than it saves.
const LOGGED_CHUNKS: usize = 3;

/// A snapshot that is arriving, and the way back to its sender.
#[derive(Debug)]
pub(in crate::group) struct Receiving {
    pub(in crate::group) incoming: Incoming,
    route: Route,
}

impl Group {
    pub(super) fn on_chunk(&mut self, now: Now, route: Route, chunk: Chunk, out: &mut Output) {
        // The leader may have dropped entries that this replica has stored but does not know to be
        // committed. The replica needs no snapshot, and only the offer can tell it so.
        if let Content::Offer { applied, .. } = &chunk.content {
            let position = applied.position;
            self.with_replica(now, out, |replica, turn| replica.committed(position, turn));
        }
        let refusal = chunk.refusal();
        let receipt = match &mut self.receiving {
            Some(Receiving { incoming, .. }) if incoming.transfer() == chunk.transfer => {
                incoming.on_chunk(now.monotonic, chunk)
            }
            _ => (self.accept_offer(now, route, chunk).is_none()).then_some(refusal),
        };
        out.messages
            .extend(receipt.map(|receipt| route.carry(Body::Receipt { receipt })));
    }

    /// Starts to receive a snapshot, or returns `None` if it is of no use.
    fn accept_offer(&mut self, now: Now, route: Route, chunk: Chunk) -> Option<()> {
        let Content::Offer { applied, floor } = &chunk.content else {
            return None;
        };
        let (group, member) = (&self.config.as_ref()?.group, route.from);
        // INVARIANT group-3: a delayed snapshot must not revive a member whose copy this node has deleted,
        // because that member's votes are lost. The configuration that the group has reported to the
        // topology, and all later ones, lack such a member. Older snapshots are therefore refused.
        let is_member = group.hosts.contains(&member.node)
            && applied.members.contains(member)
            && applied.position.index.get() >= group.reported_index;
        let record = CopyRecord {
            slot: Slot::new(0),
            group: self.id,
            generation: route.generation,
            member,
            is_complete: true,
            may_lose_entries: false,
            term: applied.position.term,
            vote: None,
            floor: *floor,
            applied: applied.clone(),
            last: applied.position,
            unflushed: None,
        };
        let store = &self.host.store;
        if !is_member || !self.needs(&record) || store.db.is_disk_full() {
            return None;
        }
        self.abandon_snapshot();
        let group = &self.config.as_ref()?.group;
        let permit = self.host.receiving.acquire(group, member.host())?;
        let slot = self.host.store.allocate();
        let logged_len = LOGGED_CHUNKS * self.host.settings.chunk_len();
        let incoming = Incoming::new(
            now.monotonic,
            chunk,
            CopyRecord { slot, ..record },
            logged_len,
            permit,
        );
        self.receiving = Some(Receiving { incoming, route });
        Some(())
    }

    /// Returns whether the copy that a snapshot produces may replace the present one.
    fn needs(&self, new: &CopyRecord) -> bool {
        let is_older = |own: &CopyRecord| match self.is_current(own) {
            true => own.member.joined < new.member.joined,
            false => own.generation <= new.generation,
        };
        match &self.copy {
            Copy::Starting(_) => false,
            Copy::Running(replica) if replica.record().member == new.member => replica.needs(new),
            other => other.record().is_none_or(is_older),
        }
    }

    pub(super) fn abandon_snapshot(&mut self) {
        let abandoned = self.receiving.take();
        self.garbage
            .extend(abandoned.map(|one| one.incoming.record().slot));
    }

    pub(super) fn continue_load(&mut self, out: &mut Output) {
        if let Some(Receiving { incoming, .. }) = &mut self.receiving
            && let Some(job) = incoming.next_job(&self.host.store)
        {
            out.jobs
                .push(Job::load(incoming.record().slot.get(), move || {
                    Done::Loaded(job())
                }));
        }
    }

    /// Handles a job that has written chunks to table files, unless the snapshot for `slot` has been
    /// abandoned since the job began.
    pub(in crate::group) fn on_loaded(
        &mut self,
        slot: Slot,
        result: ringwood_lsm::Result<Box<Load>>,
        out: &mut Output,
    ) {
        let current = self
            .receiving
            .as_mut()
            .filter(|one| one.incoming.record().slot == slot);
        match (current, result) {
            (Some(Receiving { incoming, route }), Ok(load)) => {
                let receipt = incoming.on_loaded(load);
                out.messages
                    .extend(receipt.map(|receipt| route.carry(Body::Receipt { receipt })));
            }
            (Some(_), Err(error)) => {
                tracing::warn!(group = %self.id, %error, "cannot store the snapshot of a shard; the leader will send it again");
                self.abandon_snapshot();
            }
            (None, _) => {}
        }
    }

    pub(super) fn chunks_written(&mut self, now: Now, out: &mut Output) {
        if let Some(Receiving { incoming, route }) = &mut self.receiving
            && let Some(receipt) = incoming.written()
        {
            out.messages.push(route.carry(Body::Receipt { receipt }));
            if incoming.is_complete() {
                let record = incoming.record().clone();
                self.activate(now, record, out);
            }
        }
    }

    /// Replaces the copy with a slot that a snapshot has filled.
    fn activate(&mut self, now: Now, mut record: CopyRecord, out: &mut Output) {
        if !self.needs(&record) {
            return self.abandon_snapshot();
        }
        // INVARIANT group-3: a member keeps its term and its vote when its data is replaced.
        if let Copy::Running(replica) = &self.copy
            && replica.record().member == record.member
            && replica.hard_state().term >= record.term
        {
            let hard = replica.hard_state();
            (record.term, record.vote) = (hard.term, hard.vote);
        }
        self.close(now, out);
        self.receiving = None;
        self.copy = Copy::Starting(Box::new(Start::activate(record, self.copy.slot())));
    }
}
