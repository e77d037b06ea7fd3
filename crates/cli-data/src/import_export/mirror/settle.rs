//! Keeps a late write from undoing a later one (`mirror-7`).
//!
//! A write with an unknown outcome, such as one that timed out on a stalled disk, can be applied after
//! its retry and after the key's next change. The same holds for the last writes of a dead feeder.
//!
//! 1. The link takes a new term, and fences the earlier ones.
//! 2. If every node confirms, no such write can land any more. The link then repeats its last page.
//! 3. Otherwise it records the affected keys in its position as a [`Doubt`], and keeps following.
//! 4. Once a later fence is confirmed, it writes the present state of those keys again.

use std::mem;
use std::time::{Duration, Instant};

use anyhow::Result;
use ringwood_api::error::Code;
use ringwood_api::json::{ChangesBody, NamespaceRole};

use super::link::{Fencing, Link, has_code};
use super::monitor::Phase;
use super::position::Doubt;
use crate::import_export::term::{self, Term};

/// The pause between two fences while a node does not confirm.
const FENCE_INTERVAL: Duration = Duration::from_secs(10);

impl Link {
    /// Corrects all keys on which an earlier write may have landed. Returns the nodes that prevent this
    /// because they do not confirm the fence.
    pub(crate) fn settle(&mut self) -> Result<Vec<String>> {
        while self.position.doubt.is_some() || self.position.needs_comparison {
            if self.has_repairs() {
                self.repair()?;
                continue;
            }
            let unconfirmed = self.fence()?;
            if !unconfirmed.is_empty() {
                return Ok(unconfirmed);
            }
        }
        Ok(Vec::new())
    }

    /// Runs `write`, and returns whether each of its attempts had a known outcome.
    pub(super) fn with_outcomes(
        &mut self,
        write: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<bool> {
        let before = self.destination.retry.unknown_outcomes();
        write(self)?;
        let is_certain = self.destination.retry.unknown_outcomes() == before;
        if !is_certain {
            self.fencing = Fencing::Needed;
        }
        Ok(is_certain)
    }

    /// Returns whether the position may pass the writes to the keys in `affected`. Otherwise, the caller
    /// must read and write them once more.
    pub(super) fn may_advance(
        &mut self,
        is_certain: bool,
        can_repeat: bool,
        affected: Doubt,
    ) -> Result<bool> {
        let is_repetition = mem::take(&mut self.is_repeating);
        if is_certain {
            return Ok(true);
        }
        self.receipt = None;
        // While a node is down, each fence would delay the mirror in vain.
        if self.position.doubt.is_none() {
            let unconfirmed = self.fence()?;
            if unconfirmed.is_empty() && can_repeat && !is_repetition {
                self.is_repeating = true;
                return Ok(false);
            }
            self.warn_of_doubt(&unconfirmed);
        }
        self.position.add_doubt(affected);
        Ok(true)
    }

    /// Fences the previous feeder, which may have sent writes to the keys `in_flight`.
    pub(super) fn fence_predecessor(&mut self, in_flight: Doubt) -> Result<()> {
        if !self.is_whole() {
            self.fencing = Fencing::Needed;
        }
        let unconfirmed = self.fence()?;
        if unconfirmed.is_empty() {
            return Ok(());
        }
        self.warn_of_doubt(&unconfirmed);
        self.position.add_doubt(in_flight);
        self.save()
    }

    /// Waits until no write with an unknown outcome can be applied. Returns the nodes that have not
    /// confirmed this.
    pub(super) fn fence(&mut self) -> Result<Vec<String>> {
        let unconfirmed = if self.is_whole() {
            if self.fencing == Fencing::Needed {
                self.change_term(Term::renew)?;
            }
            self.term().fence()?.unconfirmed
        } else {
            self.fence_primary()?
        };
        self.fencing = match unconfirmed.is_empty() {
            true => Fencing::Confirmed,
            false => Fencing::Unconfirmed,
        };
        self.fenced_at = Instant::now();
        Ok(unconfirmed)
    }

    pub(super) fn fence_if_due(&mut self) -> Result<()> {
        let is_due = self.fenced_at.elapsed() >= FENCE_INTERVAL;
        if is_due && self.position.doubt.is_some() && self.fencing != Fencing::Confirmed {
            self.fence()?;
        }
        Ok(())
    }

    /// Returns whether [`Self::repair`] has work to do.
    pub(super) fn has_repairs(&self) -> bool {
        let is_fenced = self.position.doubt.is_some() && self.fencing == Fencing::Confirmed;
        is_fenced || self.position.needs_comparison
    }

    /// Corrects some of the keys that may differ although the feed will not deliver them.
    pub(super) fn repair(&mut self) -> Result<()> {
        match (self.position.doubt.clone(), self.fencing) {
            (Some(Doubt::Anywhere), Fencing::Confirmed) => {
                self.position.doubt = None;
                self.position.needs_comparison = true;
                self.walk = None;
                self.save()
            }
            (Some(Doubt::Since(cursor)), Fencing::Confirmed) if !self.position.needs_comparison => {
                self.replay(cursor)
            }
            _ => {
                if let Some(differences) = self.continue_walk(Phase::Comparing)? {
                    self.warn_of_spared(differences.spared);
                }
                Ok(())
            }
        }
    }

    /// Writes the present state of the keys in the page after `cursor`.
    fn replay(&mut self, cursor: String) -> Result<()> {
        let body = ChangesBody {
            cursor: Some(cursor),
            ..ChangesBody::default()
        };
        let page = match self.source.read_changes(body) {
            Err(error) if error.is(Code::ChangesExpired) => {
                self.position.add_doubt(Doubt::Anywhere);
                return Ok(());
            }
            page => page.map_err(|error| self.explain_feed(error))?,
        };
        let mut states = self.states_after(page.events)?;
        // The feed of a strong namespace repeats past states, which must not replace newer ones.
        if self.source.is_strong() {
            states = self.present_states(states.into_keys())?;
        }
        if self.with_outcomes(|link| link.write(states))? {
            self.position.doubt = (!page.caught_up).then_some(Doubt::Since(page.cursor));
        }
        self.save()
    }

    /// Fences a destination that stays a primary. Its other clients name no term, so they continue.
    fn fence_primary(&self) -> Result<Vec<String>> {
        let (client, retry) = (&self.destination.client, &self.destination.retry);
        let fence = || {
            let mut seen = term::read_role(client, retry)?;
            if self.fencing == Fencing::Needed && seen.role == NamespaceRole::Primary {
                seen.current = term::change_role(client, retry, &seen.current, &seen.role)?;
            }
            term::fence(client, retry, &seen.current)
        };
        loop {
            match fence() {
                // The mirror of another prefix has started a term at the same time.
                Err(error) if has_code(&error, Code::TermEnded) => {}
                reply => return Ok(reply?.unconfirmed),
            }
        }
    }

    fn warn_of_doubt(&self, unconfirmed: &[String]) {
        if !unconfirmed.is_empty() {
            self.monitor.warn(&format!(
                "the destination's nodes {} may still apply an earlier write; the mirror continues, and \
                 corrects the affected keys once these nodes respond",
                unconfirmed.join(", ")
            ));
        }
    }
}
