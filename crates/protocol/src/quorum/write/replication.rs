//! The replication phase of a quorum write.
//!
//! The coordinator sends the minted version to all replicas and counts their acknowledgements. It
//! then acknowledges, re-versions or fails the write. Replicas that miss the write get a hint.

use ringwood_types::{NodeId, Version};

use super::super::failure::Failure;
use super::super::injected_bugs::Plant;
use super::super::replicas::Members;
use super::super::targets::Attempt;
use super::interface::{Answer, Conflict, Effect, Outcome, WriteFailure};
use super::{Phase, Write};
use crate::time::Time;

impl Write {
    /// Sends the version to every replica that lacks it, including leaving, joining and rebuilding
    /// ones.
    pub(super) fn store_all(&mut self, now: Time, version: Version) {
        let patience = self.after(now, self.tuning.patience);
        self.phase = Phase::Storing { version, patience };
        let missing = self.replicas().all().without(self.copies.durable);
        let reachable = self.request.targets.reachable;
        for index in missing.and(reachable).iter() {
            self.copies.asked.insert(index);
            self.effects.push_back(Effect::Store {
                to: self.replicas().node(index),
                attempt: self.attempt,
                epoch: self.replicas().epoch(),
                version,
            });
        }
        for index in missing.without(reachable).iter() {
            self.on_store_failed(self.replicas().node(index), Failure::Unreachable);
        }
        self.evaluate(now);
    }

    /// Handles a replica's acknowledgement of a store request.
    pub(super) fn stored(&mut self, now: Time, from: NodeId, attempt: Attempt, answer: Answer) {
        if let Answer::Older(time) = answer {
            self.floor = self.floor.max(time);
        }
        let last = self.attempt == attempt || self.planted.has(Plant::AnyMintingAcknowledged);
        let Some(index) = self.replicas().index(from) else {
            return;
        };
        if !last || !matches!(self.phase, Phase::Storing { .. }) {
            return;
        }
        self.failures[index] = None;
        self.copies.asked.remove(index);
        self.copies.durable.insert(index);
        let order_checked = self.request.conflict == Conflict::LastWriteWins
            && !self.planted.has(Plant::OlderIgnored);
        if answer == Answer::Held || !order_checked {
            self.copies.held.insert(index);
        }
        self.evaluate(now);
    }

    pub(super) fn on_store_failed(&mut self, from: NodeId, failure: Failure) {
        if let Failure::Fenced(epoch) = failure {
            self.fenced = self.fenced.max(Some(epoch));
        }
        let hinting = &mut self.copies.hinting;
        if let Some(position) = hinting.iter().position(|&(holder, _)| holder == from) {
            let (_, index) = hinting.swap_remove(position);
            return self.hint_on_fallback(index);
        }
        if let Some(index) = self.replicas().index(from)
            && !self.copies.durable.contains(index)
        {
            self.copies.asked.remove(index);
            self.failures[index] = Some(failure);
            self.hint_on_fallback(index);
        }
    }

    /// For a sloppy write, asks a fallback node to store a hint for the failed replica. Each failed
    /// replica uses a different fallback node.
    fn hint_on_fallback(&mut self, index: usize) {
        let Phase::Storing { version, .. } = self.phase else {
            return;
        };
        if !self.hints_count() || self.answered || self.copies.hinted.contains(index) {
            return;
        }
        if let Some(holder) = self.next_fallback() {
            self.copies.hinting.push((holder, index));
            self.hint(index, holder, version);
        }
    }

    /// Returns the next fallback node that is not a replica in the current epoch.
    pub(super) fn next_fallback(&mut self) -> Option<NodeId> {
        let left = &self.request.fallbacks.as_slice()[self.fallbacks_used..];
        let passed = left
            .iter()
            .position(|&node| !self.replicas().contains(node))?;
        let holder = left[passed];
        self.fallbacks_used += passed + 1;
        Some(holder)
    }

    fn hint(&mut self, index: usize, holder: NodeId, version: Version) {
        self.effects.push_back(Effect::Hint {
            target: self.replicas().node(index),
            holder,
            attempt: self.attempt,
            version,
        });
    }

    pub(super) fn hinted(&mut self, now: Time, holder: NodeId, attempt: Attempt) {
        let hinting = &mut self.copies.hinting;
        let position = hinting.iter().position(|&(one, _)| one == holder);
        if attempt == self.attempt
            && let Some(position) = position
        {
            let (_, index) = hinting.swap_remove(position);
            self.copies.hinted.insert(index);
            self.evaluate(now);
        }
    }

    /// Handles the replication timeout. Fallback nodes stand in for the unresponsive replicas, and
    /// a known later version becomes sufficient reason to re-version.
    pub(super) fn on_store_timeout(&mut self, now: Time) {
        if let Phase::Storing { patience, .. } = &mut self.phase {
            *patience = None;
        }
        for index in self.copies.asked.iter() {
            self.failures[index] = Some(Failure::NoResponse);
            self.hint_on_fallback(index);
        }
        self.evaluate(now);
    }

    /// Decides whether the write succeeds, keeps waiting, fails or must be re-versioned.
    pub(super) fn evaluate(&mut self, now: Time) {
        let Phase::Storing { version, patience } = self.phase else {
            return;
        };
        let waiting = self.copies.hinting.iter().map(|&(_, index)| index);
        let hinting = waiting.collect::<Members>();
        let open = self.copies.asked.union(hinting);
        let older = !self.copies.durable.without(self.copies.held).is_empty();
        if self.answered {
            return match open.is_empty() {
                _ if older && self.planted.has(Plant::MintedAgainBehind) => self.mint_again(now),
                true => self.finish(),
                false => {}
            };
        }
        let hints = match self.hints_count() {
            true => self.copies.hinted,
            false => Members::default(),
        };
        let durable = self.copies.durable.union(hints);
        let held = self.copies.held.union(hints);
        if self.is_durable(durable) && self.is_ordered(held) {
            let copies = self.copies();
            self.reply(Outcome::Applied { version, copies });
            return self.evaluate(now);
        }
        // An unresponsive replica may still respond with `Held`. Do not wait for it after the
        // timeout if a later version is known to exist.
        let may_hold = match older && patience.is_none() {
            true => hinting,
            false => open,
        };
        if !self.is_durable(durable.union(open)) || !older && !self.is_ordered(held.union(open)) {
            match self.fenced {
                Some(epoch) => self.renew(epoch),
                None => self.end(now, WriteFailure::TooFewAnswered),
            }
        } else if !self.is_ordered(held.union(may_hold)) {
            self.mint_again(now);
        }
    }

    fn is_durable(&self, copies: Members) -> bool {
        let copies = match self.planted.has(Plant::OldSetOnly) {
            true if copies.and(self.replicas().old()).len() >= self.needs.copies() => {
                self.replicas().all()
            }
            _ => copies,
        };
        self.needs.is_durable(self.replicas(), copies)
    }

    fn is_ordered(&self, held: Members) -> bool {
        let replicas = self.replicas();
        let unchecked = self.planted.has(Plant::MintedAgainBehind)
            || self.planted.has(Plant::SecondUnchecked) && self.rounds > 1;
        if unchecked {
            return true;
        }
        if self.planted.has(Plant::RebuildingVouches) {
            return held.and(replicas.read_set()).len() >= self.needs.held();
        }
        if self.planted.has(Plant::PendingVouches) {
            return held.len() >= self.needs.held();
        }
        self.needs.is_ordered(replicas, held)
    }

    /// Ends the write and stores a hint for every replica that may lack it.
    ///
    /// These hints are stored locally, because the coordinator could not react if another node
    /// failed to store them.
    pub(super) fn finish(&mut self) {
        if let Phase::Storing { version, .. } = self.phase {
            let kept = self.copies.hinting.iter().map(|&(_, index)| index);
            let kept = kept.chain(self.copies.hinted.iter()).collect();
            let missing = self
                .replicas()
                .all()
                .without(self.copies.durable)
                .without(kept);
            for index in missing.iter() {
                self.hint(index, self.request.me, version);
            }
        }
        self.phase = Phase::Over;
    }
}
