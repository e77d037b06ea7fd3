//! [`Link`]: one mirror from a source to a destination, and the position that it stores.
//!
//! `mirror`, `namespace promote` and `namespace set --mode` all drive a link. They open it, `start` it,
//! and then `catch_up`, `drain` or `compare`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use ringwood_api::error::Code;
use ringwood_api::json::{Feeder, PositionBody, TermId};
use ringwood_cli_core::client::{Client, ClientError};
use ringwood_cli_core::outcome::UsageError;

use super::collections::Collections;
use super::delivered::Delivered;
use super::fit;
use super::monitor::{Monitor, Phase, Status};
use super::position::{self, Position, Stored};
use super::receipt::{Receipt, Written};
use super::side::Side;
use crate::import_export::loss::LossArgs;
use crate::import_export::term::{Term, refusal};

/// The longest time between two stores of the position. The destination derives its lag from them.
const SAVE_INTERVAL: Duration = Duration::from_secs(2);

/// The settings of a [`Link`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Options {
    /// Selects the keys. With a prefix, the destination does not become a standby.
    pub(crate) prefix: String,
    pub(crate) newest_sibling: bool,
    /// Whether the link may overwrite a destination that does not follow the source.
    pub(crate) replace: bool,
    /// The destination's term when the user gave the command. `replace` spares a primary of any other term.
    pub(crate) first_term: Option<TermId>,
    /// Whether this process has fed the destination before. It then leaves a primary alone, even with
    /// `replace`, because the user gave the command before that promotion (`mirror-6`).
    pub(crate) is_restart: bool,
    pub(crate) feeder: Feeder,
    /// Whether the destination is about to take over. A mirror that restarts then leaves it the term.
    pub(crate) is_switch: bool,
    /// Whether the link copies the keys once, without the change feed.
    pub(crate) is_single_copy: bool,
    /// Whether the link belongs to `--all`, which keeps the policy equal and shares its threads.
    pub(crate) is_one_of_all: bool,
    pub(crate) loss: LossArgs,
}

/// The keys that a walk has found to differ.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Differences {
    pub(crate) corrected: u64,
    /// The keys that the source lacks, and that the walk may not delete.
    pub(crate) spared: u64,
}

/// The progress of a walk over both sides.
#[derive(Debug, Default)]
pub(super) struct Walk {
    pub(super) last_key: Option<Vec<u8>>,
    pub(super) differences: Differences,
}

/// How far the writes with an unknown outcome are from being settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fencing {
    /// Such a write has been sent in the present term.
    Needed,
    /// All such writes have earlier terms, but a node has not confirmed the fence.
    Unconfirmed,
    /// None of them can still be applied.
    Confirmed,
}

/// A mirror of one namespace.
pub(crate) struct Link {
    pub(super) options: Options,
    pub(super) source: Side,
    /// Its client names the term, once the link has one.
    pub(super) destination: Side,
    /// `None` before the start, and with a prefix.
    pub(super) term: Option<Term>,
    pub(super) position: Position,
    /// The serial number of the stored position, and the time of that store.
    pub(super) saved: (Option<u64>, Instant),
    pub(super) fencing: Fencing,
    pub(super) fenced_at: Instant,
    /// Whether the link is repeating writes that had an unknown outcome.
    pub(super) is_repeating: bool,
    /// The time of the last search for a cycle and for gaps in the policy.
    pub(super) checked_at: Instant,
    /// The gaps in the destination's policy of which the user knows.
    pub(super) known_gaps: Vec<String>,
    pub(super) walk: Option<Walk>,
    pub(super) delivered: Delivered,
    pub(super) collections: Collections,
    /// The keys of a first copy into an empty standby.
    pub(super) written: Option<Written>,
    /// The record of a single copy into an empty standby.
    pub(super) receipt: Option<Receipt>,
    /// The first key with a lease that the latest walk has left out.
    pub(super) first_leased: Option<Vec<u8>>,
    pub(super) status: Status,
    pub(super) monitor: Arc<Monitor>,
}

/// The context of an error after which the destination has an older state and an older position.
#[derive(Debug, thiserror::Error)]
#[error("the destination has lost its latest writes")]
pub(super) struct WentBack;

impl Link {
    /// Reads the namespaces of both clients, and checks that the destination can represent the
    /// source's keys. It changes nothing.
    pub(crate) fn open(
        from: &Client,
        to: &Client,
        options: Options,
        monitor: &Arc<Monitor>,
    ) -> Result<Self> {
        let open = |client| Side::open(client, &options.prefix, Arc::clone(&monitor.retry));
        let source = open(from).context("cannot use the source")?;
        let destination = open(to).context("cannot use the destination")?;
        if source.uid.is_some() && source.uid == destination.uid {
            let error = UsageError::new("the source and the destination are the same namespace");
            return Err(error.with_help("--to-url selects another cluster").into());
        }
        fit::check_policies(&source, &destination, options.newest_sibling)?;
        if options.replace {
            fit::check_replace(&destination)?;
        }
        Ok(Self {
            options,
            source,
            destination,
            term: None,
            position: Position::default(),
            saved: (None, Instant::now()),
            fencing: Fencing::Confirmed,
            fenced_at: Instant::now(),
            is_repeating: false,
            checked_at: Instant::now(),
            known_gaps: Vec::new(),
            walk: None,
            delivered: Delivered::default(),
            collections: Collections::default(),
            written: None,
            receipt: None,
            first_leased: None,
            status: Status::default(),
            monitor: Arc::clone(monitor),
        })
    }

    /// Returns the destination's term.
    ///
    /// # Panics
    /// Before the start, and with a prefix.
    pub(crate) const fn term(&self) -> &Term {
        self.term.as_ref().expect("the link has taken a term")
    }

    /// Returns whether the link copies all keys, so that its destination is a standby.
    pub(super) const fn is_whole(&self) -> bool {
        self.options.prefix.is_empty()
    }

    /// Changes the term, if the link has one, and names the new term in all further requests.
    pub(super) fn change_term(
        &mut self,
        change: impl FnOnce(&mut Term) -> Result<()>,
    ) -> Result<()> {
        if let Some(term) = &mut self.term {
            change(term)?;
            self.destination.client = term.client().clone();
        }
        Ok(())
    }

    /// Stores the position.
    ///
    /// INVARIANT mirror-1: the caller has waited for all writes before this position.
    pub(super) fn save(&mut self) -> Result<()> {
        debug_assert!(self.position.holder == *position::THIS_PROCESS, "mirror-4");
        if !self.is_whole() && self.saved.0.is_some() {
            self.check_destination()?;
            self.check_holder()?;
        }
        let lag = self.status.lag.filter(|_| self.position.is_complete);
        let lag = lag.map(|(lag, at)| lag + at.elapsed());
        let body = PositionBody {
            lag_ms: lag.and_then(|lag| lag.as_millis().try_into().ok()),
            after: self.saved.0,
            ..self.position.to_body()
        };
        let name = position::name_for(&self.options.prefix);
        match position::store(&self.destination, &name, &body) {
            Ok(serial) => self.saved = (Some(serial), Instant::now()),
            Err(error) if has_code(&error, Code::ChangesReset) => {
                return Err(error.context(WentBack));
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    pub(super) fn save_if_due(&mut self) -> Result<()> {
        if self.saved.1.elapsed() >= SAVE_INTERVAL {
            self.save()?;
        }
        Ok(())
    }

    pub(super) fn report(&mut self, phase: Phase) -> Result<()> {
        self.status.phase = phase;
        self.monitor.report(self.status)
    }

    /// Fails if another namespace has taken the destination's name. A term makes this check needless.
    pub(super) fn check_destination(&self) -> Result<()> {
        if self.is_whole() || !self.destination.is_replaced()? {
            return Ok(());
        }
        let name = self.destination.name();
        Err(refusal(
            Code::TermEnded,
            format!(
                "the destination {name} has been restored or created again, so the mirror stops"
            ),
            "check that the name belongs to the right namespace",
        ))
    }

    /// INVARIANT mirror-4: a mirror with a prefix has no term, so its position shows its successor.
    fn check_holder(&self) -> Result<()> {
        let stored = Stored::read(&self.destination, &self.options.prefix)?;
        if (stored.position).is_none_or(|stored| stored.holder == self.position.holder) {
            return Ok(());
        }
        Err(refusal(
            Code::TermEnded,
            format!(
                "another `ringwood mirror` now copies this prefix to {}, so this one stops",
                self.destination.name()
            ),
            "if two services run this command, stop one for good",
        ))
    }
}

/// Returns whether the server's error within `error` has `code`.
pub(super) fn has_code(error: &anyhow::Error, code: Code) -> bool {
    (error.downcast_ref::<ClientError>()).is_some_and(|error| error.is(code))
}
