//! Applies the source's change feed.

use std::mem;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use ringwood_api::error::Code;
use ringwood_api::json::{
    ChangeEvent, ChangesBody, ChangesFrom, ChangesReply, EntryReply, EventOp, Following,
    PositionBody,
};
use ringwood_cli_core::client::ClientError;
use ringwood_cli_core::outcome::Restated;

use super::link::{Fencing, Link};
use super::monitor::Phase;
use super::position::Position;
use super::side::{Kind, key_of};
use super::start::CHECK_THE_SOURCE;
use super::write::States;
use super::{cycle, policy};
use crate::import_export::term::refusal;

/// The most events in a page. Each page costs a store of the position, and large batches cost less per key.
const PAGE_EVENTS: usize = 4000;
/// The most pages of the feed that a walk applies between two of its own pages.
const CATCH_UP_PAGES: usize = 64;
/// The time between two searches for a cycle and for gaps in the policy.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

impl Link {
    /// Completes the first copy, and applies the feed until a page is caught up.
    pub(crate) fn catch_up(&mut self) -> Result<()> {
        loop {
            let is_caught_up = self.step(0)?;
            if self.is_following() {
                self.report(Phase::Following)?;
            }
            if is_caught_up {
                return Ok(());
            }
        }
    }

    /// Applies every write that the source has acknowledged so far, and stores the position. The term
    /// stays the same.
    ///
    /// # Errors
    /// Also if an earlier write of a feeder may still be applied.
    pub(crate) fn drain(&mut self) -> Result<()> {
        loop {
            let position = &self.position;
            let is_settled = position.doubt.is_none() && self.fencing != Fencing::Needed;
            if !is_settled || position.needs_comparison || !position.is_complete {
                let name = self.destination.name();
                return Err(refusal(
                    Code::Unavailable,
                    format!(
                        "an earlier write to {name} has an unknown outcome, and may still be applied"
                    ),
                    "`ringwood status` shows which nodes are down or slow; then repeat the command",
                ));
            }
            let mut page = self.read_page(0)?;
            let received = Instant::now();
            if !self.write_page(&mut page)? {
                self.position.add_doubt(self.position.next_keys());
                continue;
            }
            self.advance(&mut page, received);
            self.save()?;
            if page.caught_up {
                return Ok(());
            }
        }
    }

    /// Returns the position from which the source can follow the destination without a copy. It is valid
    /// if both sides are equal, and neither takes writes.
    pub(crate) fn reverse_position(&self) -> Result<PositionBody> {
        let to = &self.destination;
        policy::keep_changes(&to.client, &to.describe()?.policy, &to.retry)?;
        let page = to.read_changes(ChangesBody::default());
        let page = page.context("cannot read the changes of the standby")?;
        let position = Position {
            cursor: Some(page.cursor),
            is_complete: true,
            may_delete: true,
            ..Position::new(to, self.source.uid.as_deref().unwrap_or_default())
        };
        Ok(PositionBody {
            lag_ms: Some(0),
            ..position.to_body()
        })
    }

    /// Returns the role in which the source follows the destination.
    pub(crate) fn reverse_following(&self) -> Following {
        Self::following(&self.destination, self.options.feeder, false)
    }

    /// Applies one page of the feed, and does one piece of any other outstanding work. It waits up to
    /// `wait_ms` for a change. Returns whether the destination has caught up.
    pub(super) fn step(&mut self, wait_ms: u64) -> Result<bool> {
        if self.checked_at.elapsed() >= CHECK_INTERVAL {
            self.check_surroundings()?;
        }
        let is_busy = self.has_repairs() || !self.position.is_complete;
        let page = self.apply_page(if is_busy { 0 } else { wait_ms })?;
        if page.first_pass {
            self.report(Phase::Copying)?;
            return Ok(false);
        }
        self.fence_if_due()?;
        if self.has_repairs() {
            self.repair()?;
            return Ok(false);
        }
        self.complete_first_copy()?;
        self.status.phase = Phase::Following;
        Ok(page.caught_up)
    }

    /// Returns whether the last step has only applied changes. The caller reports that phase.
    pub(super) fn is_following(&self) -> bool {
        self.status.phase == Phase::Following
    }

    /// Lets other clients read the destination, and reports its lag from now on.
    pub(super) fn complete_first_copy(&mut self) -> Result<()> {
        self.written = None;
        if self.term.as_ref().is_some_and(|term| term.is_loading()) {
            self.change_term(|term| term.set_loading(false))?;
        }
        if !mem::replace(&mut self.position.is_complete, true) {
            self.save()?;
        }
        Ok(())
    }

    /// Fails if the link is part of a cycle, and warns of new gaps in the destination's policy.
    pub(super) fn check_surroundings(&mut self) -> Result<()> {
        self.checked_at = Instant::now();
        // A switch itself makes the source a standby of the destination.
        if self.options.is_switch {
            return Ok(());
        }
        let prefix = &self.options.prefix;
        if !self.is_whole() {
            cycle::announce(&self.destination, prefix)?;
        }
        let upstream = cycle::check(&self.source, &self.destination, prefix)?;
        if self.position.upstream != upstream {
            self.position.upstream = upstream;
            self.save()?;
        }
        self.warn_of_gaps()
    }

    /// Applies the changes that have arrived during a walk.
    pub(super) fn apply_waiting(&mut self) -> Result<()> {
        for _ in 0..CATCH_UP_PAGES {
            if self.apply_page(0)?.caught_up {
                break;
            }
        }
        Ok(())
    }

    /// Applies one page of the feed, and returns it without its events.
    fn apply_page(&mut self, wait_ms: u64) -> Result<ChangesReply> {
        let mut page = self.read_page(wait_ms)?;
        let received = Instant::now();
        let must_save = !page.events.is_empty() || self.status.lag.is_none();
        let is_certain = self.write_page(&mut page)?;
        // Without a cursor, the next page would start at a later time and miss a delete.
        let can_repeat = self.position.cursor.is_some();
        if !self.may_advance(is_certain, can_repeat, self.position.next_keys())? {
            page.caught_up = false;
            return Ok(page);
        }
        self.advance(&mut page, received);
        match must_save {
            true => self.save()?,
            false => self.save_if_due()?,
        }
        Ok(page)
    }

    fn read_page(&mut self, wait_ms: u64) -> Result<ChangesReply> {
        let limits = self.source.retry.run(|| self.source.client.limits());
        let body = ChangesBody {
            cursor: self.position.cursor.clone(),
            limit: Some(PAGE_EVENTS.min(limits.context("cannot use the source")?.page_items)),
            from: ChangesFrom::All,
            wait_ms,
            patches: (self.collections).wants_patches(&self.source, &self.destination)?,
            ..ChangesBody::default()
        };
        let page = self.source.read_changes(body);
        page.map_err(|error| self.explain_feed(error))
    }

    /// Writes the events of a page and removes them. Returns whether every write had a known outcome.
    fn write_page(&mut self, page: &mut ChangesReply) -> Result<bool> {
        self.with_outcomes(|link| {
            for key in (link.collections).apply(&link.source, &link.destination, page)? {
                link.delivered.add(&key);
                link.status.copied += 1;
            }
            let states = link.states_after(mem::take(&mut page.events))?;
            link.write(states)
        })
    }

    fn advance(&mut self, page: &mut ChangesReply, received: Instant) {
        self.position.cursor = Some(mem::take(&mut page.cursor));
        self.status.lag = (page.lag_ms).map(|lag| (Duration::from_millis(lag), received));
    }

    /// Gives an error of the source's feed its cause and its remedy.
    ///
    /// INVARIANT mirror-2: the source may be a new and empty namespace, so only `--replace` follows it.
    pub(super) fn explain_feed(&self, error: ClientError) -> anyhow::Error {
        let name = self.source.name();
        let cause = if error.is(Code::ChangesExpired) {
            "no longer keeps the changes since the mirror's position, or has been flushed"
        } else if error.is(Code::ChangesReset) {
            "has been restored, undropped or created again, or has lost data"
        } else {
            return anyhow::Error::from(error).context("cannot read the changes of the source");
        };
        anyhow::Error::from(error).context(Restated {
            message: format!("the source {name} {cause}, so the mirror cannot continue"),
            help: CHECK_THE_SOURCE.to_owned(),
        })
    }

    /// Returns the last state of each key in `events`, under the key that a scan would show.
    pub(super) fn states_after(&mut self, events: Vec<ChangeEvent>) -> Result<States> {
        let mut states = States::new();
        for event in events {
            let mut key = key_of(&event.entry)?;
            let mut entry = event.entry;
            if self.source.kind() == Kind::Sets {
                // The event of an element that is not UTF-8 already has the whole key.
                if let Some(element) = event.element {
                    key = [&key[..], &[0], element.as_bytes()].concat();
                }
                entry = EntryReply {
                    value: Some(String::new()),
                    expires_at: entry.expires_at,
                    ..EntryReply::of_key(&key)
                };
            }
            self.delivered.add(&key);
            let state = (event.op == EventOp::Put).then_some(entry);
            states.insert(key, state.and_then(|entry| self.copied_part(entry)));
        }
        Ok(states)
    }
}
