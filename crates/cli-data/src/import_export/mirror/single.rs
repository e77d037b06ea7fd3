//! The mirror of one namespace: creates its destination, follows, and starts again where that is safe.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use ringwood_api::error::Code;
use ringwood_api::json::RoleReply;
use ringwood_cli_core::client::Client;
use ringwood_cli_core::outcome::Outcome;

use super::end::CtrlC;
use super::link::{Link, Options, WentBack, has_code};
use super::monitor::{Monitor, Phase};
use super::policy::create_like;
use super::side::Side;
use super::start::is_end_of_feed;
use crate::import_export::term::read_role;

/// How long a request for changes waits if there are none, in milliseconds.
const WAIT_MS: u64 = 1000;
/// The time between two checks whether a switch is still running. A switch usually also stores its
/// position within this time after it has taken the term.
const SWITCH_INTERVAL: Duration = Duration::from_millis(300);

/// Mirrors the namespace of `from` to that of `to`.
pub(super) fn run(
    from: &Client,
    to: &Client,
    mut options: Options,
    monitor: &Arc<Monitor>,
) -> Result<Outcome> {
    options.first_term = Some(create_if_missing(from, to, &options, monitor)?.current);
    let mut ctrl_c = CtrlC::default();
    loop {
        let mut link = Link::open(from, to, options.clone(), monitor)?;
        if wait_for_switch(&link)? {
            // INVARIANT mirror-6: the user did not know of this promotion.
            options.replace = false;
            continue;
        }
        link.start()?;
        options.is_restart = true;
        let error = match copy(&mut link, &mut ctrl_c) {
            Ok(outcome) => return Ok(outcome),
            Err(error) => link.explain(error),
        };
        if error.is::<WentBack>() {
            monitor
                .warn("the destination has lost its latest writes; resuming from its own position");
        } else if options.replace && is_end_of_feed(&error) {
            monitor.warn(&format!("{error}; --replace copies the source again"));
        } else if has_code(&error, Code::TermEnded) && link.is_whole() {
            thread::sleep(SWITCH_INTERVAL);
            // A switch that fails leaves the destination a standby, which needs its mirror again.
            if !wait_for_switch(&link).unwrap_or(false) {
                return Err(link.explain(error));
            }
            options.replace = false;
        } else {
            return Err(error);
        }
    }
}

/// Creates a destination that does not exist, with the mode and the policy of the source. Returns the
/// destination's role.
fn create_if_missing(
    from: &Client,
    to: &Client,
    options: &Options,
    monitor: &Monitor,
) -> Result<RoleReply> {
    let retry = &monitor.retry;
    match read_role(to, retry) {
        Err(error) if has_code(&error, Code::NamespaceNotFound) => {}
        found => return found.context("cannot use the destination"),
    }
    let source =
        Side::open(from, &options.prefix, Arc::clone(retry)).context("cannot use the source")?;
    if !options.is_single_copy {
        (source.peek_feed(None)).context("cannot read the changes of the source")?;
    }
    create_like(to, &source.policy, None, retry)?;
    monitor.info(&format!(
        "created {} with the policy of the source",
        to.namespace()
    ));
    read_role(to, retry).context("cannot use the destination")
}

/// Waits while a promotion or a change of mode feeds the destination. Returns whether one did.
fn wait_for_switch(link: &Link) -> Result<bool> {
    let mut has_waited = false;
    while link
        .find_running()?
        .is_some_and(|position| position.is_switch)
    {
        if !has_waited {
            link.monitor
                .info("waiting, because the destination is being promoted");
        }
        has_waited = true;
        thread::sleep(SWITCH_INTERVAL);
    }
    Ok(has_waited)
}

/// Copies, follows until Ctrl-C, and compares. Any other signal ends the process, and so does Ctrl-C
/// during the first copy. The stored position is valid at any time.
fn copy(link: &mut Link, ctrl_c: &mut CtrlC) -> Result<Outcome> {
    if link.options.is_single_copy {
        link.copy_once()?;
        return link.finish();
    }
    let mut wait_ms = 0;
    while !ctrl_c.is_pressed() {
        link.step(wait_ms)?;
        // ORDER: a user who has read that the mirror follows can rely on the handler.
        if link.is_following() {
            ctrl_c.watch()?;
            link.report(Phase::Following)?;
        }
        wait_ms = WAIT_MS;
    }
    link.monitor
        .info("press Ctrl-C again to stop without the comparison, and to leave a standby");
    link.finish()
}
