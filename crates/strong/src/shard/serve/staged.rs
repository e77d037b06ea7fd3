//! Appends the entries of a [staged write](crate::shard::staging).

use bytes::Bytes;

use super::{Run, Server};
use crate::format::{Effect, Effects, Progress, Table, piece_key};
use crate::injected_bugs::invariant;
use crate::model::{Error, Revision, Verdict};
use crate::shard::draft::Changes;
use crate::shard::interface::Barrier;
use crate::shard::request::ShardResponse;
use crate::shard::staging::{Staging, Step, TICKET, with_progress};
use crate::shard::tasks::{Wait, Work};
use crate::shard::timers::RETRY_INTERVAL;

impl Server<'_> {
    /// Begins to log `changes`. From here on, neither a cancellation nor a deadline ends the request.
    #[cold]
    pub(super) fn stage(
        &mut self,
        run: Run,
        verdict: Verdict,
        changes: Changes,
    ) -> Result<(), Wait> {
        if self.turn.tenure.pacing.running().is_some() {
            return Err(Wait::Long);
        }
        let environment = self.turn.environment(false);
        let reply = run.caller.map(|(id, _)| (id, verdict));
        match Staging::new(changes, reply, environment.last, environment.entry_len_max) {
            Ok(staging) => self
                .turn
                .tenure
                .begin_staging(self.turn.context.now.monotonic, staging),
            Err(limit) => {
                self.respond(run, Err(limit.into()), Barrier::Confirmed(environment.last))
            }
        }
        Ok(())
    }

    /// Appends as many entries as the window allows.
    pub(super) fn advance_staging(&mut self) {
        let (now, applied) = (self.turn.context.now.monotonic, self.turn.state.applied());
        let is_due = |one: &mut Staging| one.next_deadline(applied).is_some_and(|due| due <= now);
        while let Some(mut staging) = self.turn.tenure.staging.take_if(is_due) {
            match &mut staging.step {
                Step::Store(unstored) if !self.turn.context.is_disk_full => {
                    if let Some(entry) = unstored.next_entry() {
                        staging.on_appended(now, self.turn.append(entry, true));
                    } else {
                        let (next, count) = (0, unstored.count);
                        let entry =
                            with_progress(Effects::default(), Progress::Committed { next, count });
                        let commit = self.turn.append(entry, false);
                        self.turn.state.deletions.add(unstored.take_deleted(commit));
                        // INVARIANT staged-write-2
                        (staging.awaited, staging.due) = (commit, Some(now));
                        staging.step = Step::Publish { next, count };
                    }
                    self.turn.tenure.staging = Some(staging);
                }
                Step::Store(_) | Step::Discard => self.discard(staging),
                &mut Step::Publish { next, count } => {
                    staging.due = None;
                    self.turn.tenure.staging = Some(staging);
                    self.start(
                        None,
                        Work::Publish {
                            number: next,
                            count,
                        },
                    );
                }
            }
        }
    }

    /// Reads one of `count` pieces, and appends its effects.
    pub(super) fn publish(&mut self, run: Run, number: u64, count: u64) -> Result<(), Wait> {
        invariant!(
            self.turn.state.locks().len() > 0,
            "staged-write-2: the shard is locked before a piece is published"
        );
        let key = piece_key(number);
        let read = self.evaluate(run, |draft| draft.view.row::<Effects>(Table::Staged, &key))?;
        let Some(mut staging) = self.turn.tenure.staging.take() else {
            return Ok(());
        };
        match read.result {
            Ok(piece) => {
                // Only an offline repair removes a piece, and the shard must be usable afterwards.
                let mut entry = piece.unwrap_or_else(|| {
                    tracing::error!(
                        number,
                        count,
                        "a piece of a large write is lost; skipping it"
                    );
                    Effects::default()
                });
                entry.delete_row(Table::Staged, key);
                let next = number + 1;
                let entry = with_progress(entry, Progress::Committed { next, count });
                // A full disk must not keep the shard locked.
                let revision = self.turn.append(entry, false);
                if next >= count {
                    self.complete(staging, revision);
                    return Ok(());
                }
                staging.step = Step::Publish { next, count };
                staging.on_appended(self.turn.context.now.monotonic, revision);
            }
            Err(error) => {
                tracing::error!(
                    %error,
                    "cannot read a piece of a large write, so its shard is unavailable; trying \
                     again. If this persists, stop this node so that another replica leads"
                );
                staging.due = Some(self.turn.context.now.monotonic.after(RETRY_INTERVAL));
            }
        }
        self.turn.tenure.staging = Some(staging);
        Ok(())
    }

    fn complete(&mut self, staging: Staging, revision: Revision) {
        self.turn.tenure.pacing.end(TICKET);
        if let Some((id, mut verdict)) = staging.reply {
            verdict.revision = revision;
            // The write is committed, and a successor would complete it. A barrier could only turn this
            // response into an error that invites a second run.
            (self.turn).respond(id, Ok(ShardResponse::Verdict { verdict }), Barrier::None);
        }
    }

    /// Deletes the pieces of a write that is not committed. A leader gives up its own write only for
    /// lack of space.
    fn discard(&mut self, staging: Staging) {
        let (table, from) = (Table::Staged, Bytes::new());
        let mut entry = Effects::default();
        entry.changes.push(Effect::Truncate { table, from });
        self.turn.append(entry, false);
        self.turn.tenure.pacing.end(TICKET);
        if let Some((id, _)) = staging.reply {
            self.turn.respond(id, Err(Error::DiskFull), Barrier::None);
        }
    }
}
