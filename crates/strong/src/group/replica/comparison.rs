//! Compares the states of a group's copies at one index (invariant 30).
//!
//! Checksums cannot find a row that was wrong before it was written, for example in faulty memory.
//! The leader therefore names its last index. Each copy freezes its state when it has applied that
//! entry, hashes it in short jobs, and sends the digest to all members. A copy counts as damaged if a
//! majority of the voters agrees on another digest. A lost message only skips one comparison.
//!
//! Invariant numbers refer to `docs/internals/invariants.md`.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use ringwood_protocol::raft::Index;

use super::{Replica, Turn};
use crate::group::job::{Done, Job};
use crate::group::message::Body;
use crate::log::{Member, Mismatch};
use crate::shard::{Digest, DigestStep};

/// The latest comparison, until this copy has its result.
#[derive(Debug)]
pub(super) struct Comparison {
    index: Index,
    is_started: bool,
    digests: BTreeMap<Member, u64>,
}

impl Replica {
    pub(super) fn start_comparison(&mut self, turn: &mut Turn<'_>) {
        if self.is_serving() && !self.is_alone() {
            let index = self.raft.last();
            self.send_to_all(&Body::Compare { index }, turn);
            self.on_compare(index, turn);
        }
    }

    pub(super) fn on_compare(&mut self, index: Index, turn: &mut Turn<'_>) {
        let me = self.record().member;
        let is_hashing = |one: &Comparison| one.is_started && !one.digests.contains_key(&me);
        if !self.comparison.as_deref().is_some_and(is_hashing) {
            let (is_started, digests) = (false, BTreeMap::new());
            self.comparison = Some(Box::new(Comparison {
                index,
                is_started,
                digests,
            }));
            self.freeze_if_due(turn);
        }
    }

    /// Starts to hash the state if it is at the index of the comparison.
    #[cold]
    pub(super) fn freeze_if_due(&mut self, turn: &mut Turn<'_>) {
        let applied = self.storage.applied().position.index;
        let newest = self.newest_state();
        let Some(comparison) = self.comparison.as_mut().filter(|one| !one.is_started) else {
            return;
        };
        if newest > comparison.index {
            self.comparison = None;
        } else if applied == comparison.index {
            comparison.is_started = true;
            self.hash_more(self.storage.shard.start_digest(), turn);
        }
    }

    pub(super) fn on_hashed(&mut self, step: DigestStep, turn: &mut Turn<'_>) {
        match (step, &self.comparison) {
            (Ok(ControlFlow::Continue(rest)), Some(_)) => self.hash_more(rest, turn),
            (Ok(ControlFlow::Break(digest)), Some(comparison)) => {
                let index = comparison.index;
                self.send_to_all(&Body::Digest { index, digest }, turn);
                self.on_digest(self.record().member, (index, digest), turn);
            }
            // The engine reports an unreadable file itself.
            _ => self.comparison = None,
        }
    }

    pub(super) fn on_digest(
        &mut self,
        from: Member,
        (index, digest): (Index, u64),
        turn: &mut Turn<'_>,
    ) {
        let (me, group, voters) = (
            self.record().member,
            self.record().group,
            self.raft.members().voters(),
        );
        let Some(comparison) = self.comparison.as_mut().filter(|one| one.index == index) else {
            return;
        };
        comparison.digests.insert(from, digest);
        let Some(&own) = comparison.digests.get(&me) else {
            return;
        };
        let votes = Vec::from_iter(
            voters
                .iter()
                .filter_map(|one| comparison.digests.get(one).copied()),
        );
        let has_majority =
            |digest: &u64| 2 * votes.iter().filter(|&one| one == digest).count() > voters.len();
        let agreed = votes.iter().copied().find(has_majority);
        if agreed.is_none() && votes.len() < voters.len() {
            return;
        }
        self.comparison = None;
        if agreed != Some(own) {
            let is_outvoted = agreed.is_some();
            self.host
                .store
                .report_mismatch(self.record().slot, Mismatch { group, is_outvoted });

            self.review_health(turn);
        }
    }

    fn hash_more(&self, digest: Box<Digest>, turn: &mut Turn<'_>) {
        let mut job = Job::new(self.token, move || Done::Hashed(digest.advance()));
        job.is_bulk = true;
        turn.out.jobs.push(job);
    }

    fn send_to_all(&self, body: &Body, turn: &mut Turn<'_>) {
        for member in self.raft.members().all() {
            if member != self.record().member {
                self.send(member, body.clone(), turn);
            }
        }
    }
}
