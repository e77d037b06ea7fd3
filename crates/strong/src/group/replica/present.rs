//! Finds the *present* revision of a shard, which is the response to a poll without a position.
//!
//! A watch starts at the present. A report of progress, the change feed and client-side caches also take it as
//! their target, and have every acknowledged write once they reach it. The applied revision is not enough for that:
//!
//! - A transaction across shards is acknowledged when its home shard commits the decision. The other shards
//!   have only prepared it then, and log its events later.
//! - A sole member can acknowledge entries before it applies them.
//!
//! The request therefore waits for the entries that were committed when it was served, and for the outcome of
//! the transactions that they have prepared. It takes no lock, so it delays no write and no write starves it.

use ringwood_protocol::Time;

use super::super::barriers::Held;
use super::super::interface::{Output, Request};
use super::{Replica, Turn};
use crate::injected_bugs::{Plant, is_planted};
use crate::log;
use crate::model::{Error, Revision};
use crate::shard::{Barrier, RequestId, ShardRequest, ShardResponse};

/// The number of requests that may wait on one replica.
const WAITING_MAX: usize = 16_384;

/// The requests for the present that wait on one replica, oldest first.
#[derive(Debug, Default)]
pub(super) struct PresentRequests(Vec<Waiting>);

#[derive(Debug)]
struct Waiting {
    request: Request,
    /// The commit index when the request was served. Every acknowledged write is logged or prepared up to it.
    committed: Revision,
    /// When the request goes to another replica, which may have received the outcome.
    until: Time,
}

impl PresentRequests {
    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.0.first().map(|oldest| oldest.until)
    }

    pub(super) fn cancel(&mut self, id: RequestId) {
        self.0.retain(|waiting| waiting.request.id != id);
    }

    /// Sends all requests to other replicas.
    pub(super) fn redirect(&mut self, out: &mut Output) {
        let ids = self.0.drain(..).map(|waiting| waiting.request.id);
        out.responses
            .extend(ids.map(|id| (id, Err(Error::NotLeader))));
    }
}

impl Replica {
    /// Responds with the present revision, at once or from [`Self::answer_present_requests`].
    pub(super) fn request_present(&mut self, request: Request, turn: &mut Turn<'_>) {
        let waiting = Waiting {
            request,
            committed: log::revision(self.hard_state().commit),
            until: turn.time().after(2 * self.host.settings.election),
        };
        let id = waiting.request.id;
        if self.has_applied_all_writes(&waiting) {
            self.answer_present(id, turn);
        } else if self.present_requests.0.len() < WAITING_MAX {
            self.present_requests.0.push(waiting);
        } else {
            turn.out.responses.push((id, Err(Error::Overloaded)));
        }
    }

    /// Ends the waits that are over.
    pub(super) fn answer_present_requests(&mut self, turn: &mut Turn<'_>) {
        for waiting in std::mem::take(&mut self.present_requests.0) {
            let id = waiting.request.id;
            // A split may have sealed the shard meanwhile.
            if let Some(error) = self.storage.shard.refusal(&waiting.request.body) {
                turn.out.responses.push((id, Err(error)));
            } else if self.has_applied_all_writes(&waiting) {
                self.answer_present(id, turn);
            } else if waiting.until <= turn.time() {
                turn.out.responses.push((id, Err(Error::NotLeader)));
            } else {
                self.present_requests.0.push(waiting);
            }
        }
    }

    fn has_applied_all_writes(&self, waiting: &Waiting) -> bool {
        let ShardRequest::Events { range, .. } = &*waiting.request.body else {
            unreachable!("only a poll asks for the present");
        };
        let shard = &self.storage.shard;
        let awaits_outcome = shard.has_prepared_write(range, waiting.committed)
            && !is_planted(Plant::PresentIgnoresPrepared);
        shard.applied() >= waiting.committed && !awaits_outcome
    }

    fn answer_present(&mut self, id: RequestId, turn: &mut Turn<'_>) {
        self.watched_at = Some(turn.time());
        // A sole member without history stores only the state and omits the entries, which raises the floor
        // of its log. If the batch in flight does so, the watch must start after those entries.
        let floor = log::revision(self.record().floor.index);
        let (through, barrier) = match self.storage.shard.applied() {
            applied if applied < floor => (floor, Barrier::Observed(floor)),
            applied => (applied, Barrier::None),
        };
        let events = Vec::new();
        let response = Ok(ShardResponse::Events { events, through });
        self.hold(Held::Response(id, response), barrier, turn.out);
    }
}
