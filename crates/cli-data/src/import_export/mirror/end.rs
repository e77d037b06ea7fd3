//! Ends a mirror: with a comparison that leaves an ordinary namespace, or with the true cause of an error.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use ringwood_api::error::Code;
use ringwood_api::json::PositionBody;
use ringwood_cli_core::client::{ClientError, ErrorExt};
use ringwood_cli_core::os;
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::ui::human;
use rustix::process::Signal;

use super::link::{Differences, Link, WentBack};
use super::monitor::Phase;
use super::position;
use super::start::CHECK_THE_SOURCE;
use crate::import_export::term::{explain_end, read_role, refusal};

const SIGNAL_INTERVAL: Duration = Duration::from_millis(50);

impl Link {
    /// Compares both sides, makes the destination a primary, and prints the result.
    pub(super) fn finish(&mut self) -> Result<Outcome> {
        if !self.options.is_single_copy {
            self.catch_up()?;
        }
        self.settle()?;
        let differences = self.compare()?;
        let unconfirmed = self.settle()?;
        if !unconfirmed.is_empty() {
            return Err(refusal(
                Code::Unavailable,
                format!(
                    "the destination's nodes {} may still apply an earlier write, so the copy is not final",
                    unconfirmed.join(", ")
                ),
                "run the command again when `ringwood status` shows them as healthy",
            ));
        }
        let is_equal = differences == Differences::default();
        let losses = self.losses()?;
        let is_accepted = losses
            .iter()
            .all(|(kind, _)| self.options.loss.allows(*kind));
        // After a difference or a loss, the position lets the user repeat the command.
        self.release(is_equal && is_accepted && self.options.is_single_copy)?;
        self.status.equal = Some(is_equal);
        self.report(Phase::Done)?;
        if differences.corrected > 0 {
            self.monitor.warn(&format!(
                "keys that differed and were copied again: {}; stop the writers of the source, and run \
                 the command again",
                human::count(differences.corrected)
            ));
        }
        self.warn_of_spared(differences.spared);
        for (kind, what) in &losses {
            self.report_loss(*kind, what);
        }
        Ok(match is_equal && is_accepted {
            true => Outcome::Done,
            false => Outcome::Partial,
        })
    }

    /// Makes the destination a primary. A final copy leaves no position to resume from.
    fn release(&mut self, is_final: bool) -> Result<()> {
        self.position.released = Some(0);
        // ORDER: after a crash in between, the destination counts as promoted, which protects its keys.
        if let Some(term) = &self.term {
            let id = term.finish()?;
            self.destination.client = self.destination.client.with_term(&id)?;
            self.position.released = Some(id.term);
        }
        if !is_final {
            self.status.lag = None;
            return self.save();
        }
        let name = position::name_for(&self.options.prefix);
        position::store(&self.destination, &name, &PositionBody::default()).map(drop)
    }

    /// Fails if another namespace has taken the source's name (`mirror-3`).
    pub(super) fn check_source(&self) -> Result<()> {
        match self.source.is_replaced()? {
            true => Err(self.source_replaced()),
            false => Ok(()),
        }
    }

    /// Replaces an error with its cause, if either side is no longer what it was at the start.
    pub(super) fn explain(&self, error: anyhow::Error) -> anyhow::Error {
        let to = &self.destination;
        let is_outage =
            (error.downcast_ref::<ClientError>()).is_some_and(ErrorExt::is_worth_waiting);
        if is_outage {
            return error;
        }
        if let Some(held) = &to.client.options().term
            && let Ok(present) = read_role(&to.client, &to.retry)
            && present.current.uid == held.uid
            && present.current.term < held.term
        {
            return error.context(WentBack);
        }
        let error = match self.source.is_replaced() {
            Ok(true) => self.source_replaced(),
            _ => error,
        };
        explain_end(&to.client, &to.retry, error)
    }

    fn source_replaced(&self) -> anyhow::Error {
        let message = format!(
            "the source {} has been restored, created again or given another mode, so the mirror cannot \
             continue",
            self.source.name()
        );
        refusal(Code::ChangesReset, message, CHECK_THE_SOURCE)
    }
}

/// A flag that the first Ctrl-C sets. The second one ends the process.
#[derive(Default)]
pub(super) struct CtrlC(Option<Arc<AtomicBool>>);

impl CtrlC {
    /// Installs the handler, unless that has been done. Until then, Ctrl-C ends the process.
    pub(super) fn watch(&mut self) -> Result<()> {
        if self.0.is_some() {
            return Ok(());
        }
        os::catch([Signal::INT]).context("cannot install a signal handler")?;
        let is_pressed = Arc::clone(self.0.insert(Arc::default()));
        thread::spawn(move || {
            while os::take_caught().is_none() || !is_pressed.swap(true, Relaxed) {
                thread::sleep(SIGNAL_INTERVAL);
            }
            os::die_of(Signal::INT);
        });
        Ok(())
    }

    pub(super) fn is_pressed(&self) -> bool {
        self.0.as_ref().is_some_and(|flag| flag.load(Relaxed))
    }
}
