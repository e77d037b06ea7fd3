//! Read repair: writes the merged result of a read to stale replicas.
//!
//! A monotonic read repairs enough replicas before it replies. Every read repairs the remaining
//! stale responders after its reply.

use ringwood_types::NodeId;

use super::super::failure::Failure;
use super::super::injected_bugs::Plant;
use super::super::replicas::Members;
use super::super::targets::Attempt;
use super::{Effect, Joinable, Outcome, Phase, Read, Why};
use crate::time::Time;

impl<S: Joinable> Read<S> {
    pub(super) fn found(&mut self, now: Time) {
        let hedge = now.after(self.tuning.hedge);
        self.phase = Phase::Repairing { hedge };
        self.make_durable(now);
    }

    /// Replies once enough replicas store the result (`read-3`). A read that is not monotonic
    /// replies immediately.
    pub(super) fn make_durable(&mut self, now: Time) {
        let have = self.up_to_date().union(self.repaired);
        let durable = |members: Members| self.repair.is_durable(self.replicas(), members);
        if self.state.is_nothing() || durable(have) || self.planted.has(Plant::RepairNotAwaited) {
            return self.reply(now);
        }
        // Repair the replicas known to be stale first, then those that have not responded.
        let left = self.left_to_repair();
        for group in [left.and(self.answered), left.without(self.answered)] {
            if self
                .repair
                .is_durable(self.replicas(), have.union(self.repairing))
            {
                return;
            }
            self.bring_to(group);
        }
        if !self
            .repair
            .is_durable(self.replicas(), have.union(self.repairing))
        {
            self.give_up(Why::NotRepaired);
        }
    }

    /// Repairs all remaining replicas because the first repairs are slow. A replica that was not
    /// queried may already store the result.
    pub(super) fn repair_all(&mut self) {
        self.bring_to(self.left_to_repair());
        let hedge = self.request.deadline;
        self.phase = Phase::Repairing { hedge };
    }

    fn left_to_repair(&self) -> Members {
        let failures = (0..).zip(self.failures);
        let failed = failures.filter(|(_, failure)| failure.is_some());
        let failed = failed.map(|(place, _)| place).collect();
        let have = self.up_to_date().union(self.repaired);
        let reachable = self.request.standing.reachable;
        reachable.without(have).without(failed)
    }

    fn bring_to(&mut self, places: Members) {
        for place in places.without(self.repairing).iter() {
            self.repairing.insert(place);
            let to = self.replicas().node(place);
            let attempt = self.attempt;
            self.effects.push_back(Effect::Repair { to, attempt });
        }
    }

    /// Returns the index of `from` if this attempt is repairing it. A repair from an earlier
    /// attempt does not count, because it may lack versions found since.
    fn was_repairing(&self, from: NodeId, attempt: Attempt) -> Option<usize> {
        let place = self.replicas().place(from);
        place.filter(|&place| attempt == self.attempt && self.repairing.contains(place))
    }

    pub(super) fn was_repaired(&mut self, now: Time, from: NodeId, attempt: Attempt) {
        if let Some(place) = self.was_repairing(from, attempt) {
            self.repairing.remove(place);
            self.repaired.insert(place);
            if matches!(self.phase, Phase::Repairing { .. }) {
                self.make_durable(now);
            }
        }
    }

    pub(super) fn not_repaired(
        &mut self,
        now: Time,
        from: NodeId,
        attempt: Attempt,
        failure: Failure,
    ) {
        if let Some(place) = self.was_repairing(from, attempt) {
            if let Failure::Fenced(epoch) = failure {
                self.fenced = self.fenced.max(Some(epoch));
            }
            self.repairing.remove(place);
            self.failures[place] = Some(failure);
            if matches!(self.phase, Phase::Repairing { .. }) {
                self.make_durable(now);
            }
        }
    }

    fn reply(&mut self, now: Time) {
        let answered = self.replicas().of(self.answered);
        let state = self.state.clone();
        self.effects
            .push_back(Effect::Reply(Outcome::Read { state, answered }));
        let until = now.after(self.tuning.hedge);
        self.phase = Phase::Behind { until };
        self.look_behind();
    }

    /// After the reply, starts the background repair once no request is outstanding.
    pub(super) fn look_behind(&mut self) {
        if self.asked().is_empty() {
            self.repair_behind();
        }
    }

    /// Repairs the replicas whose response differs from the result, and finishes the read.
    pub(super) fn repair_behind(&mut self) {
        let known = self.up_to_date().union(self.repaired).union(self.repairing);
        for place in self.answered.without(known).iter() {
            let (to, attempt) = (self.replicas().node(place), self.attempt);
            self.effects.push_back(Effect::Repair { to, attempt });
        }
        self.phase = Phase::Over;
    }

    fn up_to_date(&self) -> Members {
        let digest = self.state.digest();
        let same = |place: &usize| self.holds[*place].as_ref() == Some(&digest);
        self.answered.iter().filter(same).collect()
    }
}
