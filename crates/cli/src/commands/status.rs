//! The `status` command: a one-page summary of a server's health, load and storage.
//!
//! `reading` fetches a snapshot of the server's state, findings and metrics. `figures` derives rates and
//! latencies from two readings, and `warnings` adds the failures between them. `page`,
//! `cluster`, `items` and `text` are pure layout functions. Only this module sleeps or uses the
//! terminal.

mod cluster;
mod figures;
mod items;
mod page;
mod reading;
mod text;
mod warnings;

use std::io::{self, Write};
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::Args;
use ringwood_cli_core::client::{Client, ClientError};
use ringwood_cli_core::interrupt::Interrupts;
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_cli_core::ui::terminal::{self, Line, Screen};
use ringwood_cli_core::units::Span;

use figures::Figures;
use reading::Reading;

/// Sampling interval for request rates, without `--watch`.
const SAMPLE: Duration = Duration::from_secs(1);

/// How long `--watch` shows one estimate of the keys, which costs the nodes more than the other figures.
const SIZE_LIFETIME: Duration = Duration::from_secs(10);

/// How long to wait for SIGHUP after a write to the terminal has failed.
const HANGUP_DELAY: Duration = Duration::from_millis(500);

/// Show the health and load of a server.
#[derive(Args, Debug)]
pub(crate) struct Status {
    /// Refresh the page until Ctrl-C.
    #[arg(short, long)]
    watch: bool,
    /// Refresh interval of --watch. Rates are averaged over this interval.
    #[arg(long, value_name = "TIME", default_value = "2s")]
    every: Span,
    /// Also list every non-zero metric under its name in /metrics.
    #[arg(long)]
    all: bool,
    /// Exit with 5 if a finding makes requests fail, and with 6 if another one needs attention.
    #[arg(long, conflicts_with = "watch")]
    check: bool,
}

impl Status {
    /// Prints the page once, or repeatedly with `--watch`.
    ///
    /// # Errors
    /// [`ClientError`]. With `--watch`, an unreachable server is shown on the page instead.
    pub(crate) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        if self.watch {
            return self.watch(client, format);
        }
        let began = Instant::now();
        let mut reading = Reading::take(client)?;
        match format {
            Format::Json => output::json(&mut io::stdout().lock(), &reading)?,
            Format::Table => {
                // Rates need a second reading. Skip the wait if there have been no requests.
                let mut before = None;
                if reading.has_requests() {
                    // A failover has already made the user wait, so it shortens the sample.
                    std::thread::sleep(SAMPLE.saturating_sub(began.elapsed()).max(SAMPLE / 4));
                    before = Some(reading.clone());
                    reading.refresh_metrics(client)?;
                }
                reading.size = reading.estimate_size(client);
                let figures = Figures::of(&reading, before.as_ref()).over_uptime(&reading);
                let lines = self.lines(&reading, before.as_ref(), &figures, terminal::width());
                let out = io::stdout();
                terminal::print(&mut out.lock(), &lines, terminal::has_colours(&out))?;
            }
        }
        Ok(match reading.findings.first().filter(|_| self.check) {
            _ if !reading.is_ready() => Outcome::Unavailable,
            Some(worst) if worst.severe => Outcome::Unavailable,
            Some(_) => Outcome::Partial,
            None => Outcome::Done,
        })
    }

    fn watch(&self, client: &Client, format: Format) -> Result<Outcome> {
        let client = client.with_timeout(Duration::from(self.every).max(SAMPLE));
        let interrupts = Interrupts::listen()?;
        let screen = (format == Format::Table && terminal::is_capable())
            .then(Screen::open)
            .transpose()?;
        let mut last = Vec::new();
        let mut before = None;
        let mut first = true;
        let (mut size, mut size_due) = (None, Instant::now());
        loop {
            let begun = Instant::now();
            let mut taken = Reading::take(&client);
            if let (Ok(reading), Format::Table) = (&mut taken, format) {
                if begun >= size_due {
                    (size, size_due) = (reading.estimate_size(&client), begun + SIZE_LIFETIME);
                }
                reading.size = size;
            }
            match (&taken, format) {
                (Ok(reading), Format::Json) => output::json(&mut io::stdout().lock(), reading)?,
                (Err(_), Format::Json) => {}
                (Ok(reading), Format::Table) => {
                    let figures = Figures::of(reading, before.as_ref());
                    last = self.lines(reading, before.as_ref(), &figures, terminal::width());
                }
                (Err(error), Format::Table) => {
                    last = page::unreachable(client.base(), error, terminal::width());
                }
            }
            match (&screen, taken) {
                (Some(screen), taken) => {
                    let colours = terminal::has_colours(&io::stdout());
                    if let Err(error) = screen.draw(&self.with_footer(&last), colours) {
                        // Writes to a closed terminal fail shortly before SIGHUP arrives.
                        if interrupts.wait(HANGUP_DELAY) {
                            break;
                        }
                        return Err(error.into());
                    }
                    before = taken.ok();
                }
                (None, taken) => {
                    print_next(format, &last, std::mem::take(&mut first))?;
                    if let Err(error) = &taken
                        && format == Format::Json
                    {
                        report_error(format, error);
                    }
                    before = taken.ok();
                }
            }
            let rest = Duration::from(self.every).saturating_sub(begun.elapsed());
            if interrupts.wait(rest) {
                break;
            }
        }
        if screen.is_some() {
            drop(screen);
            // Leave the last page on the terminal, if it is still open.
            let out = io::stdout();
            let _ = terminal::print(&mut out.lock(), &last, terminal::has_colours(&out));
        }
        Ok(Outcome::Done)
    }

    fn lines(
        &self,
        now: &Reading,
        before: Option<&Reading>,
        figures: &Figures,
        width: usize,
    ) -> Vec<Line> {
        let warnings = warnings::select(now, before);
        // A program that reads the page needs whole names, so the tables may be wider in a pipe.
        let widened = |needed: usize| match output::stdout_is_terminal() {
            true => width,
            false => width.max(needed),
        };
        let mut lines = page::lines(now, figures, &warnings, widened(cluster::row_width(now)));
        if self.all {
            lines.extend(page::metrics(now, widened(page::metrics_width(now))));
        }
        lines
    }

    fn with_footer(&self, lines: &[Line]) -> Vec<Line> {
        let mut lines = lines.to_vec();
        lines.push(Line::new());
        lines.push(page::footer(self.every));
        lines
    }
}

/// Appends a page to an output that cannot be redrawn.
fn print_next(format: Format, lines: &[Line], first: bool) -> io::Result<()> {
    if format == Format::Json {
        return Ok(());
    }
    let out = io::stdout();
    if !first {
        writeln!(out.lock())?;
    }
    terminal::print(&mut out.lock(), lines, terminal::has_colours(&out))
}

fn report_error(format: Format, error: &ClientError) {
    output::error(format, &anyhow::Error::msg(error.to_string()));
}

#[cfg(test)]
mod tests;
