//! Shows the progress of a job on stderr: a bar on a terminal, periodic lines otherwise, and only
//! warnings with JSON output.

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use ringwood_api::json::JobReply;
use ringwood_cli_core::ui::output::{self, Format};

use super::describe;

/// The interval between two progress lines, and the least time between two warnings.
const SPARSE: Duration = Duration::from_secs(10);

/// The progress display of one job. Dropping it removes the bar.
pub(crate) struct Progress {
    format: Format,
    bar: Option<ProgressBar>,
    next_line: Instant,
    last_warning: Option<(String, Instant)>,
}

impl Progress {
    pub(crate) fn new(format: Format) -> Self {
        let has_bar = format == Format::Table && !output::is_quiet() && io::stderr().is_terminal();
        let bar = has_bar.then(|| {
            let style = ProgressStyle::with_template("[{bar:10}] {wide_msg}");
            let style = style.expect("the template is constant");
            ProgressBar::new(1).with_style(style.progress_chars("##-"))
        });
        Self {
            format,
            bar,
            next_line: Instant::now() + SPARSE,
            last_warning: None,
        }
    }

    /// Shows the state of a running job, and the error that it is retrying.
    pub(super) fn show(&mut self, job: &JobReply) {
        self.update(
            job.partitions_done,
            job.partitions,
            &describe::progress(job),
        );
        if let Some(problem) = &job.problem {
            self.warn(&format!("the job is retrying after an error: {problem}"));
        }
    }

    /// Shows that `done` of `all` steps are finished.
    pub(crate) fn update(&mut self, done: u32, all: u32, text: &str) {
        let text = output::single_line(text);
        if let Some(bar) = &self.bar {
            bar.set_length(all.max(1).into());
            bar.set_position(done.into());
            bar.set_message(text);
        } else if Instant::now() >= self.next_line {
            self.next_line = Instant::now() + SPARSE;
            output::info(self.format, text);
        }
    }

    /// Prints a warning, unless it repeats the previous one or follows it closely.
    pub(crate) fn warn(&mut self, warning: &str) {
        let is_noise = |(last, at): &(String, Instant)| last == warning || at.elapsed() < SPARSE;
        if self.last_warning.as_ref().is_some_and(is_noise) {
            return;
        }
        self.last_warning = Some((warning.to_owned(), Instant::now()));
        let print = || output::warn(self.format, &output::single_line(warning));
        match &self.bar {
            Some(bar) => bar.suspend(print),
            None => print(),
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}
