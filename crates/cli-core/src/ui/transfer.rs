//! The progress bar of one upload or download.

use std::fmt;
use std::io::{self, IsTerminal};

use indicatif::{ProgressBar, ProgressFinish, ProgressState, ProgressStyle};

use super::human;
use super::output::{self, Format};

/// A transfer of at most this many bytes shows no progress.
const UNSHOWN_LEN_MAX: u64 = 1 << 20;

/// Returns a bar on stderr for a transfer of `len` bytes, if that is known. The bar is hidden unless
/// stderr is a terminal, and it disappears when it is dropped.
pub fn bar(format: Format, len: Option<u64>) -> ProgressBar {
    let is_small = len.is_some_and(|len| len <= UNSHOWN_LEN_MAX);
    if is_small || format == Format::Json || output::is_quiet() || !io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let (bar, template) = match len {
        Some(len) => (ProgressBar::new(len), "[{bar:20}] {transferred}"),
        None => (ProgressBar::no_length(), "{spinner} {transferred}"),
    };
    let transferred = |state: &ProgressState, out: &mut dyn fmt::Write| {
        // A failure to draw progress is harmless.
        let _ = out.write_str(&describe(state));
    };
    let style = ProgressStyle::with_template(template).expect("the templates are constant");
    let style = style.with_key("transferred", transferred);
    (bar.with_style(style.progress_chars("##-"))).with_finish(ProgressFinish::AndClear)
}

fn describe(state: &ProgressState) -> String {
    let done = human::bytes(state.pos());
    let rate = human::bytes(human::round(state.per_sec()));
    match state.len() {
        None => format!("{done}, {rate}/s"),
        Some(len) => {
            let (len, left) = (human::bytes(len), human::duration(state.eta()));
            format!("{done} of {len}, {rate}/s, {left} left")
        }
    }
}
