//! Applies the source's change feed, until Ctrl-C.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use std::{mem, thread};

use anyhow::{Context, Result};
use ringwood_api::error::Code;
use ringwood_api::json::{
    ChangeEvent, ChangesBody, ChangesFrom, ChangesReply, EntryReply, EventOp,
};
use ringwood_cli_core::client::ClientError;
use ringwood_cli_core::os;
use ringwood_cli_core::outcome::Restated;
use ringwood_cli_core::ui::output;
use ringwood_client::Method;
use ringwood_client::blocking::Wait;
use rustix::process::Signal;

use super::compare::Differences;
use super::side::{Kind, key_of};
use super::write::States;
use super::{Job, Phase};

/// How long a request for changes waits if there are none, in milliseconds.
const WAIT_MS: u64 = 1000;
/// The most pages of the feed that a walk applies between two of its own pages.
const CATCH_UP_PAGES: usize = 64;
const SIGNAL_INTERVAL: Duration = Duration::from_millis(50);

impl Job<'_> {
    /// Applies changes until Ctrl-C. Any other signal ends the process, and so does Ctrl-C during the
    /// first copy. The journal is valid at any time.
    pub(super) fn follow(&mut self) -> Result<()> {
        let mut is_interrupted: Option<Arc<AtomicBool>> = None;
        while !is_interrupted
            .as_ref()
            .is_some_and(|flag| flag.load(Relaxed))
        {
            let page = self.apply_page(WAIT_MS)?;
            if page.first_pass {
                self.report(Phase::Copying)?;
                continue;
            }
            if self.progress.needs_comparison {
                let spared = self.walk(Phase::Comparing)?.spared;
                self.explain(Differences {
                    corrected: 0,
                    spared,
                });
            }
            if is_interrupted.is_none() {
                is_interrupted = Some(watch_ctrl_c().context("cannot install a signal handler")?);
            }
            self.report(Phase::Following)?;
        }
        output::info(
            self.format,
            "press Ctrl-C again to stop without the comparison",
        );
        while !self.apply_page(0)?.caught_up {
            self.report(Phase::Following)?;
        }
        Ok(())
    }

    /// Applies the changes that have arrived during a walk.
    pub(super) fn catch_up(&mut self) -> Result<()> {
        for _ in 0..CATCH_UP_PAGES {
            if self.apply_page(0)?.caught_up {
                break;
            }
        }
        Ok(())
    }

    /// Checks that the source still continues the history that an earlier `--follow` has copied. The
    /// feed also detects lost data, which leaves the uid unchanged.
    pub(super) fn check_cursor(&mut self) -> Result<()> {
        if self.progress.cursor.is_none() {
            return Ok(());
        }
        match self.read_page(0) {
            Err(error) if is_end_of_feed(&error) => self.start_again(error),
            Err(error) if !error.is(Code::ChangesNotKept) => {
                Err(error).context("cannot read the changes of the source")
            }
            _ => Ok(()),
        }
    }

    /// Applies one page of the feed, and returns it without its events.
    fn apply_page(&mut self, wait_ms: u64) -> Result<ChangesReply> {
        let mut page = match self.read_page(wait_ms) {
            Err(error) if is_end_of_feed(&error) => {
                self.start_again(error)?;
                self.read_page(wait_ms)
            }
            page => page,
        }
        .context("cannot read the changes of the source")?;
        let received = Instant::now();
        let mut states = States::new();
        for event in mem::take(&mut page.events) {
            let (key, state) = self.state_after(event)?;
            self.delivered.add(&key);
            states.insert(key, state);
        }
        // The journal must exist before the first key, or an interrupted copy could not resume.
        if self.progress.cursor.is_none() {
            self.journal.save(&self.progress)?;
        }
        self.write(states)?;
        // INVARIANT mirror-1
        self.progress.cursor = Some(mem::take(&mut page.cursor));
        self.journal.save(&self.progress)?;
        self.status.lag = (page.lag_ms).map(|lag| (Duration::from_millis(lag), received));
        Ok(page)
    }

    fn read_page(&self, wait_ms: u64) -> Result<ChangesReply, ClientError> {
        let body = ChangesBody {
            cursor: self.progress.cursor.clone(),
            from: ChangesFrom::All,
            prefix: Some(self.args.prefix.clone()).filter(|prefix| !prefix.is_empty()),
            wait_ms,
            ..ChangesBody::default()
        };
        self.source.retry.run(|| {
            let data = self.source.client.data_without_options();
            let request = data.request(Method::Post, "changes").idempotent();
            request.json(&body).wait()?.json()
        })
    }

    /// INVARIANT mirror-2: the source may be a new and empty namespace, so only `--replace` follows it.
    fn start_again(&mut self, error: ClientError) -> Result<()> {
        let cause = match error.is(Code::ChangesExpired) {
            true => "the source no longer keeps the changes since the last run",
            false => "the source has been restored or created again",
        };
        // A walk cannot continue in another namespace.
        if !self.args.replace || self.delivered.is_in_walk() {
            return Err(anyhow::Error::from(error).context(Restated {
                message: format!("{cause}, so the mirror cannot continue"),
                help: "--replace copies the source again, and deletes the destination's other keys"
                    .to_owned(),
            }));
        }
        output::warn(self.format, &format!("{cause}; copying it again"));
        self.progress.source_uid = self.source.fetch_uid().context("cannot read the source")?;
        self.progress.cursor = None;
        self.progress.last_key = None;
        self.progress.needs_comparison = true;
        Ok(())
    }

    /// Returns the key of an event as a scan would show it, and its state.
    fn state_after(&self, event: ChangeEvent) -> Result<(Vec<u8>, Option<EntryReply>)> {
        let (mut key, mut entry) = (key_of(&event.entry)?, event.entry);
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
        let state = (event.op == EventOp::Put).then_some(entry);
        Ok((key, state.and_then(|entry| self.copied_part(entry))))
    }
}

fn is_end_of_feed(error: &ClientError) -> bool {
    error.is(Code::ChangesExpired) || error.is(Code::ChangesReset)
}

/// Returns a flag that the first Ctrl-C sets. The second one ends the process.
fn watch_ctrl_c() -> std::io::Result<Arc<AtomicBool>> {
    os::catch([Signal::INT])?;
    let flag = Arc::new(AtomicBool::new(false));
    let is_interrupted = Arc::clone(&flag);
    thread::spawn(move || {
        while os::take_caught().is_none() || !is_interrupted.swap(true, Relaxed) {
            thread::sleep(SIGNAL_INTERVAL);
        }
        os::die_of(Signal::INT);
    });
    Ok(flag)
}
