//! [`Follower`]: one namespace of `mirror --all`.
//!
//! It prepares both sides, drives a [`Link`], and copies the policy. After an error it prints the cause,
//! and starts again after a pause that grows.

use std::panic::{self, AssertUnwindSafe};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use ringwood_api::error::Code;
use ringwood_api::json::{NamespaceReply, NamespaceRole, Policy, TermId};
use ringwood_cli_core::client::{Client, ClientError, ErrorExt};
use ringwood_cli_core::outcome::{Outcome, Restated, UsageError};
use ringwood_cli_core::ui::output::{self, Format};
use ringwood_client::blocking::Wait;

use super::link::{Link, Options};
use super::monitor::{Monitor, Phase};
use super::policy;
use super::position::THIS_PROCESS;
use super::side::Side;
use super::switch::change_mode_of_empty;
use super::tenants::Tenants;
use crate::import_export::term::refusal;

/// The pause of a follower that has caught up.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The first and the longest pause after an error.
const PAUSE_FIRST: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// The longest time for which a follower retries a request, because it holds a worker meanwhile.
const PATIENCE: Duration = Duration::from_secs(10);
const OTHER_TENANT: &str = "the standby's tokens with a scope do not get the Redis scripts and functions \
    of the source; if you use any, load them after a promotion";

/// The settings of all followers.
pub(super) struct Shared {
    pub(super) from: Client,
    pub(super) to: Client,
    pub(super) options: Options,
    pub(super) format: Format,
    pub(super) give_up_after: Duration,
    pub(super) tenants: Tenants,
}

/// The policies of both sides in the latest listing.
pub(super) struct Listed {
    pub(super) source: Option<Policy>,
    pub(super) standby: Option<Policy>,
    pub(super) at: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Copying,
    Following,
    /// The last turn has failed. A refusal lasts until an operator acts.
    Failed {
        is_refusal: bool,
    },
    /// The next turn is the last one.
    Ending,
    Ended(Outcome),
}

pub(super) struct Follower {
    name: String,
    shared: Arc<Shared>,
    link: Option<Box<Link>>,
    state: State,
    /// Whether a link has started.
    has_started: bool,
    /// The term of the destination that `--replace` may overwrite until then.
    replaceable: Option<TermId>,
    listed: Option<Listed>,
    /// A listing from before this time does not cause a change of the policy.
    settings_due: Instant,
    due: Instant,
    pause: Duration,
}

impl Follower {
    pub(super) fn new(name: &str, shared: &Arc<Shared>, replaceable: Option<TermId>) -> Self {
        Self {
            name: name.to_owned(),
            shared: Arc::clone(shared),
            link: None,
            state: State::Copying,
            has_started: false,
            replaceable,
            listed: None,
            settings_due: Instant::now(),
            due: Instant::now(),
            pause: PAUSE_FIRST,
        }
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn is_due(&self, is_ending: bool) -> bool {
        !matches!(self.state, State::Ended(_)) && (is_ending || self.due <= Instant::now())
    }

    pub(super) fn is_copying(&self) -> bool {
        self.state == State::Copying
    }

    pub(super) fn is_refused(&self) -> bool {
        self.state == State::Failed { is_refusal: true }
    }

    pub(super) fn has_succeeded(&self) -> bool {
        self.state == State::Ended(Outcome::Done)
    }

    /// Sets the inputs of the next turn.
    pub(super) fn prepare(&mut self, listed: Listed, is_ending: bool) {
        self.listed = Some(listed);
        if is_ending {
            self.state = State::Ending;
        }
    }

    /// Does one step, or all that is left if the command is ending.
    pub(super) fn take_turn(&mut self) {
        let turn = panic::catch_unwind(AssertUnwindSafe(|| self.work()));
        let Err(mut error) = turn.unwrap_or_else(|_| Err(anyhow!("the mirror has panicked")))
        else {
            return;
        };
        if let Some(link) = self.link.take() {
            error = link.explain(error);
        }
        let exit_code = error.downcast_ref::<ClientError>().map(ErrorExt::exit_code);
        self.state = match self.state {
            State::Ending => State::Ended(Outcome::Error),
            _ => State::Failed {
                is_refusal: exit_code == Some(Outcome::Precondition) && self.pause > PAUSE_FIRST,
            },
        };
        self.print(error);
        self.due = Instant::now() + self.pause;
        self.pause = (self.pause * 2).min(PAUSE_MAX);
    }

    fn work(&mut self) -> Result<()> {
        if self.link.is_none() {
            self.link = Some(Box::new(self.start()?));
        }
        self.copy_settings();
        let link = self.link.as_mut().expect("the link has started");
        if self.state == State::Ending {
            if link.options.is_single_copy {
                link.copy_once()?;
            }
            self.state = State::Ended(link.finish()?);
            self.link = None;
            return Ok(());
        }
        let is_caught_up = link.step(0)?;
        if link.is_following() {
            self.state = State::Following;
            link.report(Phase::Following)?;
        } else if self.state != State::Following {
            self.state = State::Copying;
        }
        if is_caught_up {
            self.pause = PAUSE_FIRST;
            self.due = Instant::now() + POLL_INTERVAL;
        }
        Ok(())
    }

    fn start(&mut self) -> Result<Link> {
        let shared = Arc::clone(&self.shared);
        let patience = shared.give_up_after.min(PATIENCE);
        let monitor = Monitor::for_namespace(shared.format, patience, Some(&self.name));
        let from = shared.from.in_namespace(&self.name)?;
        let to = shared.to.in_namespace(&self.name)?;
        let retry = &monitor.retry;
        let describe = || retry.run(|| from.admin().namespace(&self.name).wait());
        let described = describe().context("cannot use the source")?;
        // The destination would be an empty primary until the source can be read.
        if matches!(&described.role, NamespaceRole::Standby(source) if source.is_loading) {
            return Err(refusal(
                Code::NamespaceLoading,
                "the source is still loading its own first copy".to_owned(),
                "this mirror begins when that copy is complete",
            ));
        }
        let mut source = described;
        if !shared.options.is_single_copy && policy::keep_changes(&from, &source.policy, retry)? {
            monitor.warn("the source lacked --keep-changes, which is now 1d");
            source = describe().context("cannot use the source")?;
        }
        prepare_standby(&to, &source, &monitor, &shared)?;

        let options = Options {
            // INVARIANT mirror-6: a later attempt must not take back a promoted namespace.
            replace: self.replaceable.is_some() && !self.has_started,
            first_term: self.replaceable.clone(),
            is_restart: self.has_started,
            ..shared.options.clone()
        };
        let mut link = Link::open(&from, &to, options, &monitor)?;
        if let Some(other) = link.find_running()?
            && (other.is_switch || self.has_started && other.holder != *THIS_PROCESS)
        {
            self.has_started = true;
            return Err(refusal(
                Code::Unavailable,
                "another mirror or a promotion is feeding the standby".to_owned(),
                "this mirror continues if the other command ends; if two services run it, stop one for good",
            ));
        }
        link.start()?;
        self.has_started = true;
        self.settings_due = Instant::now();
        self.listed = Some(Listed {
            source: Some(source.policy),
            standby: Some(link.destination.policy.clone()),
            at: self.settings_due,
        });
        Ok(link)
    }

    /// Follows a change of the source's policy. A failure does not hold up the keys.
    fn copy_settings(&mut self) {
        let listed = self
            .listed
            .take()
            .filter(|listed| listed.at >= self.settings_due);
        let (Some(link), Some(listed)) = (&self.link, listed) else {
            return;
        };
        let (Some(source), Some(standby)) = (listed.source, listed.standby) else {
            return;
        };
        if !policy::can_copy_settings(&source, &standby) {
            return;
        }
        let to = &link.destination;
        // Only the holder of the term may change the standby, and only after the policy of its own source.
        let checked = link.check_source().and_then(|()| link.term().check());
        let copied =
            checked.and_then(|()| policy::copy_settings(&to.client, &source, &standby, &to.retry));
        self.settings_due = Instant::now();
        match copied {
            Ok(names) => link
                .monitor
                .info(&format!("copied the settings {}", names.join(", "))),
            Err(error) => {
                self.print(link.explain(error));
                self.settings_due += PAUSE_MAX;
            }
        }
    }

    /// Prints an error with the name of the namespace, even with `--quiet`.
    fn print(&self, error: anyhow::Error) {
        let restated = error.downcast_ref::<Restated>();
        let message =
            restated.map_or_else(|| output::error_chain(&error), |one| one.message.clone());
        let help = (restated.map(|one| &*one.help))
            .or_else(|| error.downcast_ref::<UsageError>()?.help())
            .or_else(|| error.downcast_ref::<ClientError>()?.help());
        let named = Restated {
            message: format!("{}: {message}", self.name),
            help: help.unwrap_or("the other namespaces continue").to_owned(),
        };
        output::error(self.shared.format, &error.context(named));
    }
}

/// Creates a missing standby. It also replaces a namespace that has never been used, such as a built-in
/// one, if that has another mode or another fixed setting.
fn prepare_standby(
    to: &Client,
    source: &NamespaceReply,
    monitor: &Monitor,
    shared: &Shared,
) -> Result<()> {
    let (name, retry) = (to.namespace(), &monitor.retry);
    let create = || {
        let tenant = shared.tenants.of_standby(source);
        if tenant.is_none() {
            monitor.warn(OTHER_TENANT);
        }
        policy::create_like(to, &source.policy, tenant, retry)
    };
    let found = match retry.run(|| to.admin().namespace(name).wait()) {
        Err(error) if error.is(Code::NamespaceNotFound) => {
            create()?;
            monitor.info("created the standby with the policy of the source");
            return Ok(());
        }
        found => found.context("cannot use the destination")?,
    };
    let is_untouched = found.term == 0 && found.role == NamespaceRole::Primary;
    if !is_untouched || !policy::differ_for_good(&source.policy, &found.policy) {
        if found.tenant != source.tenant {
            monitor.warn(OTHER_TENANT);
        }
        return Ok(());
    }
    // A key with a lease, such as a lock, also shows that the namespace is in use.
    let side = Side::open(to, "", Arc::clone(retry))?;
    if side.scan(true, None).next_with_leased()?.is_some() {
        return Ok(());
    }
    if to.chosen_namespace().is_some() {
        // A key that arrives meanwhile is in the trash.
        let dropped = retry.run(|| to.admin().drop_namespace(name).wait());
        dropped.context("cannot replace the empty destination, which has another policy")?;
        create()?;
    } else if source.policy.mode != found.policy.mode {
        change_mode_of_empty(to, &source.policy.mode, shared.format)?;
    } else {
        return Ok(());
    }
    monitor.info("replaced the empty destination, which had another mode or policy");
    Ok(())
}
