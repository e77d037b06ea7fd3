//! The progress display and final totals of an import or export.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use anyhow::Result;
use indicatif::{ProgressBar, ProgressState, ProgressStyle};
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::ui::human;
use ringwood_cli_core::ui::output::{self, Format};
use serde::Serialize;

/// Maximum number of skipped items that are listed by name. Further ones are only counted.
const NAMED_MAX: usize = 1000;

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
    pub(crate) seconds: f64,
    /// The plural noun for the items: `files` or `items`.
    #[serde(skip)]
    noun: &'static str,
    #[serde(skip)]
    progress: ProgressBar,
    #[serde(skip)]
    started: Instant,
}

/// An item that was not transferred, and the reason.
#[derive(Debug, Serialize)]
pub(crate) struct Skipped {
    pub(crate) name: String,
    pub(crate) why: String,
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
            seconds: 0.0,
            noun,
            progress,
            started: Instant::now(),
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

    /// Prints the totals. The outcome is partial if any item was skipped.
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
        Ok(if self.skipped == 0 {
            Outcome::Done
        } else {
            Outcome::Partial
        })
    }

    fn print(&self) {
        for Skipped { name, why } in &self.skipped_names {
            output::diagnostic(format_args!("skipped {name}: {why}"));
        }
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
}
