//! The driver's reactions to a disk that is slow, hangs or is damaged.
//!
//! | Condition | Reaction |
//! |---|---|
//! | A batch is overdue | Leaders replicate without waiting for it, and commit on the followers |
//! | Batches are slow | The node reports its latency, and `balance` moves the leaders |
//! | A batch stalls | Leaders hand over, and step down if that fails |
//! | A read stalls | Leaders hand over, and followers redirect all requests |
//! | A file is damaged | The copies in it stop serving, and ask for snapshots |

use std::time::Duration;

use ringwood_lsm::Durability;

use super::Driver;
use super::links::Health;
use super::lock;
use crate::group::Group;
use crate::injected_bugs::{Plant, is_planted};
use crate::log::Store;
use crate::message::Item;

/// The time that a stalled leader has for a handover, which is quicker than an election.
const HANDOVER_WAIT: Duration = Duration::from_millis(300);

impl Driver {
    /// Returns the storage of this node's groups, once it is open.
    #[must_use]
    pub fn store(&self) -> Option<&Store> {
        self.hosted.store()
    }

    /// Returns whether the node's healer has orders that [`review_health`](Self::review_health) has not seen.
    #[must_use]
    pub fn has_health_orders(&self) -> bool {
        self.store()
            .is_some_and(|store| store.orders() != self.hosted.orders_seen)
    }

    /// Lets the groups act on the orders of the node's healer. Call this after [`configure`](Self::configure).
    pub fn review_health(&mut self) {
        if self.has_health_orders() {
            self.hosted.orders_seen = self.store().map_or(0, Store::orders);
            for group in self.hosted.iter().map(Group::id).collect::<Vec<_>>() {
                self.hosted.with(group, Group::review_health);
            }
        }
    }

    /// Returns whether a batch or a read has [stalled](super::Settings::stall).
    #[must_use]
    pub fn has_stalled_disk(&self) -> bool {
        self.writer.pending_for(self.now) >= self.settings.stall || self.hosted.has_stalled_job()
    }

    /// Runs the checks of one tick. Returns whether the disk makes this node unfit to lead.
    pub(super) fn check_disk(&mut self) -> bool {
        let pending = self.writer.pending_for(self.now);
        let has_faster_peer = || {
            let links = lock(&self.lane.all.links);
            (links.peers.sharing()).any(|peer| links.latencies.of(peer) <= pending / 2)
        };
        // If all disks stall, an election only lengthens the outage.
        let is_stalled = pending >= self.settings.stall
            && has_faster_peer()
            && !is_planted(Plant::StalledLeaderStays);
        // A stalled leader would keep its followers quiet and never apply anything.
        if is_stalled && pending >= self.settings.stall + HANDOVER_WAIT {
            for group in self.hosted.led().map(Group::id).collect::<Vec<_>>() {
                self.hosted.with(group, Group::step_down);
            }
        }
        let has_stalled_job = self.hosted.has_stalled_job();
        if has_stalled_job {
            for group in self.hosted.iter().map(Group::id).collect::<Vec<_>>() {
                self.hosted.with(group, Group::redirect_requests);
            }
        }
        is_stalled || has_stalled_job
    }

    /// Reports a high write latency to the peers, and keeps the measurement current. The first lane
    /// does that for the node. Another lane reports only a pending batch that is longer than the recent ones.
    pub(super) fn report_latency(&mut self, health: &Health) {
        let (pending, is_first) = (self.writer.pending_for(self.now), self.lane.is_first());
        let latency = (health.latencies.report(pending)).filter(|&one| is_first || one == pending);
        let Some(latency) = latency else {
            return;
        };
        let millis = latency.as_millis().try_into().unwrap_or(u64::MAX);
        for &peer in health.peers.keys() {
            self.send(peer, &Item::WriteLatency { millis });
        }
        if is_first
            && !health.peers.is_empty()
            && health.latencies.needs_probe(self.now)
            && !self.hosted.has_writes()
            && let Some(store) = self.hosted.store()
            && let Some(batch) = self.writer.open_batch()
        {
            store.write_probe(batch);
            (self.writer).close_batch(self.now, &self.db, Durability::Synced);
        }
    }

    /// Sends the entries that wait for an overdue batch to the followers.
    pub(super) fn replicate_ahead(&mut self) {
        if self.hosted.has_writes() && self.writer.take_overdue(self.now) {
            self.hosted.with_each_waiting(Group::replicate);
        }
    }
}
