//! The progress display and final totals of an import or export.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use anyhow::Result;
use indicatif::{ProgressBar, ProgressState, ProgressStyle};
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::ui::human;
use ringwood_cli_core::ui::output::{self, Format};
use serde::{Deserialize, Serialize};

use super::loss::{Loss, LossArgs};

/// Maximum number of skipped items, and of the losses of each kind, that are listed by name. Further
/// ones are only counted.
const NAMED_MAX: usize = 1000;
/// The same limit for a journal, which is rewritten often.
const JOURNALED_MAX: usize = 10;

/// The totals of a transfer. The serialized form is the command's JSON output.
#[derive(Debug, Serialize)]
pub(crate) struct Summary {
    /// Items acknowledged or written in this run.
    pub(crate) done: u64,
    pub(crate) bytes: u64,
    /// Items that an earlier run completed, according to the journal.
    pub(crate) done_before: u64,
    /// Items that were read back and matched.
    pub(crate) verified: u64,
    pub(crate) retries: u64,
    /// Items that were not transferred.
    pub(crate) skipped: u64,
    pub(crate) skipped_names: Vec<Skipped>,
    /// The number of losses of each kind, including the accepted ones.
    lost: BTreeMap<Loss, u64>,
    /// The losses that the user has not accepted.
    lost_names: Vec<Lost>,
    pub(crate) seconds: f64,
    #[serde(skip)]
    accepted: LossArgs,
    /// The plural noun for the items: `files` or `items`.
    #[serde(skip)]
    noun: &'static str,
    #[serde(skip)]
    progress: ProgressBar,
    #[serde(skip)]
    started: Instant,
}

/// An item that was not transferred, and the reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Skipped {
    pub(crate) name: String,
    pub(crate) why: String,
}

/// An item that the format or the destination cannot hold completely.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Lost {
    kind: Loss,
    name: String,
    why: String,
}

/// The skipped items and the losses so far. A journal stores them, so that the run that completes a
/// transfer also reports those of the earlier runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Omissions {
    skipped: u64,
    skipped_names: Vec<Skipped>,
    lost: BTreeMap<Loss, u64>,
    lost_names: Vec<Lost>,
}

impl Summary {
    /// Starts counting, with a progress display unless the format is JSON.
    pub(crate) fn start(format: Format, noun: &'static str) -> Self {
        let progress = if format == Format::Json {
            ProgressBar::hidden()
        } else {
            ProgressBar::new_spinner()
        };
        let rate = |state: &ProgressState, out: &mut dyn fmt::Write| {
            // A failure to draw progress is harmless.
            let _ = out.write_str(&human::rate(state.per_sec()));
        };
        let time = |state: &ProgressState, out: &mut dyn fmt::Write| {
            let _ = out.write_str(&human::duration(state.elapsed()));
        };
        let style = ProgressStyle::with_template("{spinner} {human_pos} {msg}, {rate}/s, {time}")
            .expect("the template is constant")
            .with_key("rate", rate)
            .with_key("time", time);
        progress.set_style(style);
        progress.set_message(noun);
        Self {
            done: 0,
            bytes: 0,
            done_before: 0,
            verified: 0,
            retries: 0,
            skipped: 0,
            skipped_names: Vec::new(),
            lost: BTreeMap::new(),
            lost_names: Vec::new(),
            seconds: 0.0,
            accepted: LossArgs::default(),
            noun,
            progress,
            started: Instant::now(),
        }
    }

    /// Sets the kinds of loss that leave the outcome successful.
    pub(crate) fn allowing(mut self, accepted: &LossArgs) -> Self {
        self.accepted = accepted.clone();
        self
    }

    /// Starts with the omissions of the earlier runs.
    pub(crate) fn resume(&mut self, earlier: &Omissions) {
        let earlier = earlier.clone();
        self.skipped = earlier.skipped;
        self.skipped_names = earlier.skipped_names;
        self.lost = earlier.lost;
        self.lost_names = earlier.lost_names;
        self.lost_names
            .retain(|one| !self.accepted.allows(one.kind));
    }

    /// Returns the omissions so far, for a journal.
    pub(crate) fn omissions(&self) -> Omissions {
        let first_of = |kind| {
            let all = self.lost_names.iter().filter(move |one| one.kind == kind);
            all.take(JOURNALED_MAX).cloned()
        };
        Omissions {
            skipped: self.skipped,
            skipped_names: Vec::from_iter(self.skipped_names.iter().take(JOURNALED_MAX).cloned()),
            lost: self.lost.clone(),
            lost_names: self.lost.keys().copied().flat_map(first_of).collect(),
        }
    }

    pub(crate) fn add(&mut self, bytes: u64) {
        self.done += 1;
        self.bytes += bytes;
        self.progress.inc(1);
    }

    /// Returns a function that shows how many bytes have been transferred. Any thread
    /// may call it with the size of a piece.
    pub(crate) fn meter(&self) -> impl Fn(usize) + Sync + use<> {
        let (progress, noun, total) = (self.progress.clone(), self.noun, AtomicU64::new(0));
        move |len| {
            let total = total.fetch_add(len as u64, Relaxed) + len as u64;
            progress.set_message(format!("{noun}, {}", human::bytes(total)));
        }
    }

    /// Records that the item `name` is left out or changed, for a reason that the user can accept.
    pub(crate) fn lose(&mut self, kind: Loss, name: String, why: String) {
        let count = self.lost.entry(kind).or_default();
        *count += 1;
        if *count <= NAMED_MAX as u64 && !self.accepted.allows(kind) {
            self.lost_names.push(Lost { kind, name, why });
        }
    }

    /// Returns whether anything is lost that the user has not accepted.
    pub(crate) fn has_unaccepted_loss(&self) -> bool {
        self.lost.keys().any(|&kind| !self.accepted.allows(kind))
    }

    /// Records that the item `name` has failed. No option accepts that.
    pub(crate) fn skip(&mut self, name: String, why: String) {
        self.skipped += 1;
        if self.skipped_names.len() < NAMED_MAX {
            self.skipped_names.push(Skipped { name, why });
        }
    }

    /// Removes the progress display, for a command that prints its own lines from now on.
    pub(crate) fn hide_progress(&self) {
        self.progress.finish_and_clear();
    }

    /// Counts an item that was skipped repeatedly only once.
    pub(crate) fn merge_skipped(&mut self) {
        let (mut seen, before) = (BTreeSet::new(), self.skipped_names.len());
        self.skipped_names
            .retain(|one| seen.insert(one.name.clone()));
        self.skipped -= (before - self.skipped_names.len()) as u64;
    }

    pub(crate) fn verify(&mut self) {
        self.verified += 1;
        self.progress.inc(1);
    }

    /// Prints the totals. The outcome is partial after a skipped item or a loss that is not accepted.
    ///
    /// # Errors
    /// If stdout cannot be written.
    pub(crate) fn finish(mut self, format: Format, retries: u64) -> Result<Outcome> {
        self.progress.finish_and_clear();
        self.retries = retries;
        self.seconds = self.started.elapsed().as_secs_f64();
        if format == Format::Json {
            output::json(&mut std::io::stdout(), &self)?;
        } else {
            self.print();
        }
        Ok(if self.skipped == 0 && !self.has_unaccepted_loss() {
            Outcome::Done
        } else {
            Outcome::Partial
        })
    }

    fn print(&self) {
        for Skipped { name, why } in &self.skipped_names {
            output::diagnostic(format_args!("skipped {name}: {why}"));
        }
        self.print_losses();
        let others = [
            (self.done_before, "done in an earlier run"),
            (self.verified, "verified"),
            (self.skipped, "skipped"),
            (self.retries, "retries"),
        ];
        let others = others.into_iter().filter(|(count, _)| *count > 0);
        let others: String = others
            .map(|(count, noun)| format!(", {} {noun}", human::count(count)))
            .collect();
        output::info(
            Format::Table,
            format_args!(
                "{} {}, {}, in {:.1} s{others}",
                human::count(self.done),
                // Use the singular for one item.
                self.noun
                    .trim_end_matches(if self.done == 1 { "s" } else { "" }),
                human::bytes(self.bytes),
                self.seconds
            ),
        );
    }

    fn print_losses(&self) {
        for Lost { kind, name, why } in &self.lost_names {
            output::diagnostic(format_args!("lost {kind} of {name}: {why}"));
        }
        for (&kind, &count) in &self.lost {
            let noun = if count == 1 { "item" } else { "items" };
            let total = format!("lost {kind} in {} {noun}", human::count(count));
            if self.accepted.allows(kind) {
                output::info(Format::Table, format_args!("{total}, as accepted"));
            } else {
                output::diagnostic(format_args!(
                    "{total}; to accept this, add --allow-loss {kind}"
                ));
            }
        }
    }
}
