//! [`Switch`]: chooses each action from the reply to the previous one.

use crate::steps::{Action, Goal, Outcome, Refusal, Reply, Role, Side, Term};

/// How often a switch starts from the roles. A lost response or a stop that timed out each cost one attempt. The
/// limit ends the contest of two commands that keep ending each other's terms.
const ATTEMPTS_MAX: u32 = 4;

/// One run of a command that switches two namespaces.
#[derive(Clone, Debug)]
pub struct Switch {
    goal: Goal,
    stage: Stage,
    attempts: u32,
    /// The latest known terms.
    source: Term,
    standby: Term,
    /// The uid of the namespace that the standby follows, if the switch includes that namespace.
    followed: Option<String>,
    /// Whether this command has stopped the source, and has neither resumed nor demoted it.
    holds_stop: bool,
    /// Whether the source may have lost its role for good.
    is_committing: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    ReadStandby,
    ReadSource,
    CatchUp,
    /// A trial of the fence. It finds a node that is down before any writer or feeder is stopped.
    Probe(Side),
    ForgetPosition,
    Stop,
    FenceSource,
    Drain,
    EndFeeder,
    FenceFeeder,
    MarkFeed,
    Demote,
    StorePosition,
    Promote,
    /// A fence after the promotion, so that every node that responds accepts writes.
    Announce,
    Swap,
    Resume {
        retries: bool,
    },
    End(Outcome),
}

impl Switch {
    /// Starts a switch. Its first action reads the role of the standby.
    #[must_use]
    pub fn new(goal: Goal) -> Self {
        Self {
            goal,
            stage: Stage::ReadStandby,
            attempts: 1,
            source: Term::default(),
            standby: Term::default(),
            followed: None,
            holds_stop: false,
            is_committing: false,
        }
    }

    /// Returns the action that is due. It stays the same until [`advance`](Self::advance).
    #[must_use]
    pub fn action(&self) -> Action {
        let source = self.source.clone();
        let standby = self.standby.clone();
        match self.stage {
            Stage::ReadStandby => Action::Read(Side::Standby),
            Stage::ReadSource => Action::Read(Side::Source),
            Stage::CatchUp => Action::CatchUp,
            Stage::Probe(Side::Source) | Stage::FenceSource => Action::Fence(Side::Source, source),
            Stage::Probe(Side::Standby) | Stage::FenceFeeder | Stage::Announce => {
                Action::Fence(Side::Standby, standby)
            }
            Stage::ForgetPosition => Action::ForgetPosition(source),
            Stage::Stop => Action::Stop {
                source,
                successor: standby,
            },
            Stage::Drain => Action::Drain,
            Stage::EndFeeder => Action::EndFeeder(standby),
            Stage::MarkFeed => Action::MarkFeed,
            Stage::Demote => Action::Demote(source),
            Stage::StorePosition => Action::StorePosition(source),
            Stage::Promote => Action::Promote(standby),
            Stage::Swap => Action::Swap { source, standby },
            Stage::Resume { .. } => Action::Resume(source),
            Stage::End(outcome) => Action::End(outcome),
        }
    }

    /// Takes the reply to the action that is due. A reply of the wrong kind counts as a failure.
    pub fn advance(&mut self, reply: Reply) {
        self.stage = self.stage_after(reply);
        self.is_committing |= matches!(self.stage, Stage::Demote | Stage::Promote | Stage::Swap);
        debug_assert!(
            self.holds_stop || !matches!(self.stage, Stage::Drain | Stage::Swap),
            "switch-2: only a stopped source is drained or replaced"
        );
        debug_assert!(
            !self.holds_stop || self.stage != Stage::Promote,
            "switch-1: the source is demoted before the promotion"
        );
    }

    fn stage_after(&mut self, reply: Reply) -> Stage {
        match (self.stage, reply) {
            (Stage::ReadStandby, Reply::Role(term, role)) => self.on_standby(term, role),
            (Stage::ReadSource, Reply::Role(term, role)) => self.on_source(term, role),
            (Stage::CatchUp, Reply::Term(term)) => {
                self.standby = term;
                Stage::Probe(Side::Source)
            }
            (Stage::Probe(Side::Source), Reply::Done) if self.goal == Goal::Promote => {
                Stage::ForgetPosition
            }
            (Stage::Probe(Side::Source) | Stage::ForgetPosition, Reply::Done) => Stage::Stop,
            (Stage::Probe(Side::Standby), Reply::Done) => Stage::EndFeeder,
            (Stage::Stop, Reply::Term(term)) => {
                self.source = term;
                self.holds_stop = true;
                Stage::FenceSource
            }
            (Stage::FenceSource, Reply::Done) => Stage::Drain,
            (Stage::Drain, Reply::Done) if self.goal == Goal::Replace => Stage::Swap,
            (Stage::EndFeeder, Reply::Term(term)) => {
                self.standby = term;
                Stage::FenceFeeder
            }
            (Stage::FenceFeeder, Reply::Done) if self.followed.is_none() => Stage::Promote,
            (Stage::FenceFeeder, Reply::Unconfirmed | Reply::Failed)
                if self.goal == Goal::Force =>
            {
                Stage::Promote
            }
            // The mark precedes the demotion, whose success proves that no client had written the standby yet.
            (Stage::Drain | Stage::FenceFeeder, Reply::Done) => Stage::MarkFeed,
            (Stage::MarkFeed, Reply::Done) => Stage::Demote,
            (Stage::Demote, Reply::Term(term)) => {
                self.source = term;
                self.holds_stop = false;
                Stage::StorePosition
            }
            // Clients are waiting, and a missing position only costs a later mirror a comparison.
            (Stage::StorePosition, _) => Stage::Promote,
            (Stage::Promote, Reply::Term(term)) => {
                self.standby = term;
                Stage::Announce
            }
            (Stage::Announce, _) | (Stage::Swap, Reply::Done) => Stage::End(Outcome::Switched),
            (Stage::Resume { retries }, reply) => self.on_resumed(retries, &reply),
            (Stage::End(outcome), _) => Stage::End(outcome),
            (_, reply) => self.back_out(reply == Reply::Ended),
        }
    }

    fn on_standby(&mut self, term: Term, role: Role) -> Stage {
        self.standby = term;
        match role {
            // The response to this command's promotion or swap was lost.
            Role::Primary if self.is_committing => Stage::Announce,
            Role::Primary => Stage::End(Outcome::AlreadyPrimary),
            Role::Stopped => Stage::End(Outcome::Refused(Refusal::Stopped)),
            Role::Standby { .. } if self.goal == Goal::Force => Stage::EndFeeder,
            Role::Standby { source } => {
                self.followed = source;
                match self.followed {
                    Some(_) => Stage::ReadSource,
                    None => Stage::Probe(Side::Standby),
                }
            }
        }
    }

    fn on_source(&mut self, term: Term, role: Role) -> Stage {
        self.source = term;
        if self.source.uid == self.standby.uid {
            return match self.goal {
                // A concurrent swap has given the source's name to the standby.
                Goal::Replace => self.back_out(true),
                Goal::Promote | Goal::Force => Stage::End(Outcome::Refused(Refusal::OwnSource)),
            };
        }
        if self.followed.as_ref() != Some(&self.source.uid) {
            return Stage::End(Outcome::Refused(Refusal::OtherSource));
        }
        match role {
            Role::Primary | Role::Stopped => Stage::CatchUp,
            // INVARIANT switch-1, switch-2: an earlier command has demoted the source. This one demotes it again,
            // because another command may be about to promote it.
            Role::Standby { source: Some(uid) }
                if uid == self.standby.uid && self.goal == Goal::Promote =>
            {
                self.is_committing = true;
                Stage::EndFeeder
            }
            Role::Standby { .. } => Stage::End(Outcome::Refused(Refusal::SourceIsStandby)),
        }
    }

    fn on_resumed(&mut self, retries: bool, reply: &Reply) -> Stage {
        self.holds_stop = false;
        // The new term rules out a demotion or a swap that is still in flight.
        if matches!(reply, Reply::Term(_)) {
            self.is_committing = false;
        }
        // If the term has ended, such a request may have succeeded after all.
        self.back_out(retries || self.is_committing && *reply == Reply::Ended)
    }

    /// Lets the writers of the source continue. It then starts again if `retries`, or else gives up.
    fn back_out(&mut self, retries: bool) -> Stage {
        if self.holds_stop {
            return Stage::Resume { retries };
        }
        if retries && self.attempts < ATTEMPTS_MAX {
            self.attempts += 1;
            return Stage::ReadStandby;
        }
        if self.is_committing {
            return Stage::End(Outcome::Unfinished);
        }
        Stage::End(Outcome::Aborted)
    }
}
