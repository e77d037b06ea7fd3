//! [`Host`]: performs the actions of a [`Switch`] through the HTTP API.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use ringwood_api::error::Code;
use ringwood_api::json::{
    Feeder, FenceBody, NamespaceRole, PositionBody, RoleBody, RoleReply, SwapBody, TermId,
};
use ringwood_cli_core::client::{Client, ClientError};
use ringwood_cli_core::retry::Retry;
use ringwood_client::blocking::Wait;
use ringwood_switch::{Action, Goal, Outcome, Reply, Role, Side, Switch, Term};

use crate::import_export::mirror::{Link, Monitor, Options, POSITION};
use crate::import_export::{end_redis_import, term};

/// How long the copying is retried without progress.
pub(super) const COPY_PATIENCE: Duration = Duration::from_secs(60);
/// How long any other request is retried. It covers an election, and is half the time after which a stopped
/// source resumes by itself.
const STEP_PATIENCE: Duration = Duration::from_secs(5);

/// A point at which a command can wait, or end the switch with an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Checkpoint {
    /// The standby has caught up, and the source still accepts writes.
    CaughtUp,
    /// The source is stopped, and the standby has all its writes.
    Drained,
}

/// The checks of a command at each [`Checkpoint`]. A switch that starts again repeats them.
pub(super) type Checks<'a> = dyn FnMut(Checkpoint, &mut Link) -> Result<()> + 'a;

/// The two namespaces of a switch.
pub(super) struct Host {
    /// `None` if the switch does not contact the source.
    source: Option<Client>,
    standby: Client,
    options: Options,
    monitor: Arc<Monitor>,
    link: Option<Link>,
    /// The role of the standby, as last read.
    role: NamespaceRole,
    reverse_position: PositionBody,
    stopped_at: Option<Instant>,
    pause: Option<Duration>,
    error: Option<anyhow::Error>,
}

/// The result of a switch.
pub(super) struct Report {
    pub(super) outcome: Outcome,
    /// The time from the last stop of the source until the standby took over.
    pub(super) pause: Option<Duration>,
    /// The cause of the last failed step.
    pub(super) error: Option<anyhow::Error>,
}

impl Host {
    /// Each client must be in its namespace.
    pub(super) fn new(
        source: Option<Client>,
        standby: Client,
        options: Options,
        monitor: &Arc<Monitor>,
    ) -> Self {
        Self {
            source,
            standby,
            options,
            monitor: Arc::clone(monitor),
            link: None,
            role: NamespaceRole::Primary,
            reverse_position: PositionBody::default(),
            stopped_at: None,
            pause: None,
            error: None,
        }
    }

    pub(super) fn run(mut self, goal: Goal, checks: &mut Checks<'_>) -> Report {
        let mut switch = Switch::new(goal);
        loop {
            let action = switch.action();
            if let Action::End(outcome) = action {
                return Report {
                    outcome,
                    pause: self.pause,
                    error: self.error,
                };
            }
            let reply = self.perform(action, checks);
            switch.advance(reply.unwrap_or_else(|error| self.note_failure(error)));
        }
    }

    fn perform(&mut self, action: Action, checks: &mut Checks<'_>) -> Result<Reply> {
        match action {
            Action::Read(side) => self.read(side),
            Action::CatchUp => self.catch_up(checks),
            Action::EndFeeder(term) => self.end_feeder(term),
            Action::Fence(side, term) => self.fence(side, term),
            Action::Stop { source, successor } => {
                self.stopped_at = Some(Instant::now());
                let successor = term_id(successor);
                self.set_role(Side::Source, source, NamespaceRole::Stopped { successor })
            }
            Action::Drain => {
                let link = self.link()?;
                link.drain()?;
                checks(Checkpoint::Drained, link).map(|()| Reply::Done)
            }
            Action::MarkFeed => {
                self.reverse_position = self.link()?.reverse_position()?;
                Ok(Reply::Done)
            }
            Action::Demote(term) => {
                let role = NamespaceRole::Standby(self.link()?.reverse_following());
                self.set_role(Side::Source, term, role)
            }
            Action::ForgetPosition(term) => self.store_position(term, &PositionBody::default()),
            Action::StorePosition(term) => self.store_reverse_position(term),
            Action::Promote(term) => {
                let promoted = self.set_role(Side::Standby, term, NamespaceRole::Primary);
                self.pause = self.stopped_at.map(|start| start.elapsed());
                promoted
            }
            Action::Swap { source, standby } => self.swap(source, standby),
            Action::Resume(term) => self.set_role(Side::Source, term, NamespaceRole::Primary),
            Action::End(_) => Ok(Reply::Done),
        }
    }

    /// Keeps the error for the report. An ended term replaces no earlier error, which is usually its cause.
    fn note_failure(&mut self, error: anyhow::Error) -> Reply {
        let cause = error.downcast_ref::<ClientError>();
        if cause.is_some_and(|cause| cause.is(Code::TermEnded)) {
            self.error.get_or_insert(error);
            return Reply::Ended;
        }
        self.error = Some(error);
        Reply::Failed
    }

    fn read(&mut self, side: Side) -> Result<Reply> {
        let read = |client: &Client| request(|| client.admin().role(client.namespace()).wait());
        let RoleReply { current, role } = match read(self.client(side)?) {
            // After a swap, the copy has the name of its source.
            Err(error) if error.is(Code::NamespaceNotFound) && self.is_mode_change() => {
                read(self.client(Side::Source)?)
            }
            reply => reply,
        }
        .with_context(|| format!("cannot read the role of {}", name_of(side)))?;
        let state = match &role {
            NamespaceRole::Primary => Role::Primary,
            NamespaceRole::Stopped { .. } => Role::Stopped,
            NamespaceRole::Standby(following) => Role::Standby {
                source: following.uid.clone(),
            },
        };
        if side == Side::Standby {
            self.role = role;
        }
        Ok(Reply::Role(term_of(current), state))
    }

    fn catch_up(&mut self, checks: &mut Checks<'_>) -> Result<Reply> {
        let is_mode_change = self.is_mode_change();
        // Another feeder may have advanced the position since an earlier attempt.
        self.link = None;
        let link = self.link()?;
        link.start()?;
        link.catch_up()?;
        if !is_mode_change {
            link.compare_if_shared()?;
            // The first call turns the standby's own feed on, which must not prolong the pause.
            link.reverse_position()?;
        }
        checks(Checkpoint::CaughtUp, link)?;
        link.catch_up()?;
        let unconfirmed = link.settle()?;
        let term = term_of(link.term().id().clone());
        Ok(self.confirmed(Side::Standby, &unconfirmed, Reply::Term(term)))
    }

    fn end_feeder(&self, expected: Term) -> Result<Reply> {
        let NamespaceRole::Standby(following) = &self.role else {
            return Ok(Reply::Ended);
        };
        let seen = RoleReply {
            current: term_id(expected),
            role: self.role.clone(),
        };
        let retry = Arc::new(Retry::for_at_most(STEP_PATIENCE));
        let taken = term::Term::take(&self.standby, &retry, &seen, following.clone())?;
        if following.feeder == Feeder::RedisImport {
            end_redis_import(&taken)?;
        }
        Ok(Reply::Term(term_of(taken.id().clone())))
    }

    fn set_role(&self, side: Side, expected: Term, role: NamespaceRole) -> Result<Reply> {
        let client = self.client(side)?;
        let expected = term_id(expected);
        let body = RoleBody { expected, role };
        let reply = request(|| client.admin().set_role(client.namespace(), &body).wait())
            .with_context(|| format!("cannot change the role of {}", name_of(side)))?;
        Ok(Reply::Term(term_of(reply.current)))
    }

    fn fence(&mut self, side: Side, expected: Term) -> Result<Reply> {
        let client = self.client(side)?;
        let expected = term_id(expected);
        let body = FenceBody { expected };
        let reply = request(|| client.admin().fence(client.namespace(), &body).wait())
            .with_context(|| format!("cannot fence the writes of {}", name_of(side)))?;
        Ok(self.confirmed(side, &reply.unconfirmed, Reply::Done))
    }

    /// Returns `reply` if all nodes have confirmed a fence.
    fn confirmed(&mut self, side: Side, unconfirmed: &[String], reply: Reply) -> Reply {
        if unconfirmed.is_empty() {
            return reply;
        }
        let detail = format!(
            "these nodes of {} are down, or hold writes that the other nodes may lack: {}",
            name_of(side),
            unconfirmed.join(", ")
        );
        self.error = Some(ClientError::new(Code::Unavailable, &detail).into());
        Reply::Unconfirmed
    }

    /// Stores the noted position if the source has the empty one that [`Action::ForgetPosition`] leaves.
    ///
    /// INVARIANT switch-2: any other source may have started from an older disk, and lack writes before the mark.
    fn store_reverse_position(&self, term: Term) -> Result<Reply> {
        let client = self.client(Side::Source)?;
        let stored = request(|| client.admin().position(client.namespace(), POSITION).wait())
            .context("cannot read the position of the source")?;
        let is_forgotten = stored.state.is_none() && stored.serial > 0;
        if !is_forgotten {
            return Ok(Reply::Done);
        }
        self.store_position(term, &self.reverse_position)
    }

    fn store_position(&self, term: Term, body: &PositionBody) -> Result<Reply> {
        let client = self.client(Side::Source)?.with_term(&term_id(term))?;
        let (admin, name) = (client.admin(), client.namespace());
        let store = || admin.store_position(name, POSITION, body).wait();
        request(store).context("cannot store the position of the source")?;
        Ok(Reply::Done)
    }

    fn swap(&mut self, source: Term, copy: Term) -> Result<Reply> {
        let client = self.client(Side::Source)?;
        let body = SwapBody {
            source: term_id(source),
            copy: term_id(copy),
        };
        let swapped = request(|| client.admin().swap(client.namespace(), &body).wait());
        self.pause = self.stopped_at.map(|start| start.elapsed());
        swapped.context("cannot give the copy its name")?;
        Ok(Reply::Done)
    }

    fn is_mode_change(&self) -> bool {
        self.options.feeder == Feeder::ModeChange
    }

    fn link(&mut self) -> Result<&mut Link> {
        let link = match self.link.take() {
            Some(link) => link,
            None => {
                let source = self.client(Side::Source)?;
                Link::open(source, &self.standby, self.options.clone(), &self.monitor)?
            }
        };
        Ok(self.link.insert(link))
    }

    fn client(&self, side: Side) -> Result<&Client> {
        match side {
            Side::Source => (self.source.as_ref())
                .ok_or_else(|| anyhow!("the standby has just been given another source")),
            Side::Standby => Ok(&self.standby),
        }
    }
}

/// Sends a request that is safe to repeat, until it gets a definite response or [`STEP_PATIENCE`] is over.
pub(super) fn request<T>(send: impl FnMut() -> Result<T, ClientError>) -> Result<T, ClientError> {
    Retry::for_at_most(STEP_PATIENCE).run(send)
}

const fn name_of(side: Side) -> &'static str {
    match side {
        Side::Source => "the source",
        Side::Standby => "the standby",
    }
}

fn term_of(TermId { uid, term }: TermId) -> Term {
    Term { uid, number: term }
}

fn term_id(Term { uid, number }: Term) -> TermId {
    TermId { uid, term: number }
}
