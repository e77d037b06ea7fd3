//! An operator who creates and revokes tokens, and the checks of invariant 35.
//!
//! The operator reuses a few names, each time with a new secret. A node must never accept a token
//! that it has seen revoked, or that was revoked before the node started. After the faults, every
//! serving node must also learn of each change within two seconds.

use std::collections::{BTreeMap, BTreeSet};

use ringwood_protocol::topology::{Command, Role, Token, TokenHash, Tokens};
use ringwood_types::Epoch;

use super::{Event, WELL_FOR, World};
use crate::member::wall;
use crate::queue::{MILLI, Moment, SECOND};

const INVARIANT: u8 = 35;
const NAMES: [&str; 3] = ["a", "b", "c"];
/// The time in which a change must reach every node of a healthy cluster.
const SPREADS_WITHIN: Moment = 2 * SECOND;

/// A scheduled step of the operator or of the checks.
pub(super) enum TokenEvent {
    /// The operator creates or revokes a token.
    Change,
    /// Every serving node must have applied the tokens of this epoch.
    Deadline(Epoch),
}

/// The history of the tokens of a run.
#[derive(Default)]
pub(super) struct TokenHistory {
    secrets: u64,
    /// The latest epoch that any node has applied.
    epoch: Epoch,
    /// The first epoch in which each token was seen.
    created: BTreeMap<TokenHash, Epoch>,
    /// The first epoch in which each token was seen to be missing again.
    revoked: BTreeMap<TokenHash, Epoch>,
    /// For each machine, the epoch whose revocations it must honour.
    floors: BTreeMap<usize, Epoch>,
}

impl TokenHistory {
    /// Records the tokens of a later epoch, and returns whether they differ from the previous ones.
    fn record(&mut self, epoch: Epoch, tokens: &Tokens) -> bool {
        self.epoch = epoch;
        let before = self.created.len() + self.revoked.len();
        let present: BTreeSet<TokenHash> = tokens.iter().map(|token| token.hash).collect();
        for &hash in &present {
            self.created.entry(hash).or_insert(epoch);
        }
        for &hash in self.created.keys().filter(|hash| !present.contains(hash)) {
            self.revoked.entry(hash).or_insert(epoch);
        }
        self.created.len() + self.revoked.len() > before
    }

    /// Returns a token of `accepted` that was revoked by `epoch`.
    fn find_revoked(&self, accepted: &Tokens, epoch: Epoch) -> Option<String> {
        let is_revoked = |one: &&Token| self.revoked.get(&one.hash).is_some_and(|at| *at <= epoch);
        accepted.iter().find(is_revoked).map(|one| one.name.clone())
    }

    /// Returns whether `accepted` lacks a token that was created by `epoch` and is not revoked.
    fn misses_token(&self, accepted: &Tokens, epoch: Epoch) -> bool {
        let is_missing = |hash| !self.revoked.contains_key(hash) && accepted.find(hash).is_none();
        (self.created.iter()).any(|(hash, at)| *at <= epoch && is_missing(hash))
    }
}

impl World {
    pub(super) fn start_tokens(&mut self) {
        if self.mix.tokens {
            self.queue.push(self.now, Event::Token(TokenEvent::Change));
        }
    }

    pub(super) fn on_token_event(&mut self, event: TokenEvent) {
        match event {
            TokenEvent::Change if self.finishing => {}
            TokenEvent::Change => {
                if !self.healing || self.tokens_must_spread() {
                    self.change_token();
                }
                let next = self.now + 100 * MILLI + self.random.below(SECOND);
                self.queue.push(next, Event::Token(TokenEvent::Change));
            }
            TokenEvent::Deadline(epoch) => self.check_tokens_spread(epoch),
        }
    }

    /// Makes a node that has just started answer for all revocations so far.
    pub(super) fn note_token_floor(&mut self, at: usize) {
        self.tokens.floors.insert(at, self.tokens.epoch);
    }

    /// Invariant 35: a revoked token never returns. Called after each input of a control plane.
    pub(super) fn check_tokens(&mut self, at: usize) {
        let must_spread = self.tokens_must_spread();
        let Some(up) = self.members[at].in_cluster().filter(|_| self.mix.tokens) else {
            return;
        };
        let (history, Some(topology)) = (&mut self.tokens, up.cluster.topology()) else {
            return;
        };
        let epoch = topology.epoch();
        if epoch > history.epoch && history.record(epoch, topology.tokens()) && must_spread {
            let deadline = Event::Token(TokenEvent::Deadline(epoch));
            self.queue.push(self.now + SPREADS_WITHIN, deadline);
        }
        self.report.tokens_revoked = history.revoked.len() as u64;
        let floor = history.floors.entry(at).or_default();
        *floor = epoch.max(*floor);
        let floor = *floor;
        if let Ok(Some(name)) = (up.node.tokens()).with(|all| history.find_revoked(all, floor)) {
            let what = format!("n{at} accepts the revoked token {name}");
            self.broken.get_or_insert((INVARIANT, what));
        }
    }

    fn change_token(&mut self) {
        let name = (*self.random.pick(&NAMES)).to_owned();
        if (self.topology()).is_some_and(|topology| topology.tokens().named(&name).is_some()) {
            return self.propose(Command::RevokeToken { name });
        }
        self.tokens.secrets += 1;
        let token = Token {
            name,
            hash: ringwood_node::hash_token(&self.tokens.secrets.to_le_bytes()),
            role: Role::Reader,
            scope: None,
            created_at: wall(self.now),
            expires_at: None,
        };
        self.propose(Command::CreateToken { token });
    }

    /// Returns whether the cluster has recovered, and the run lasts long enough for a deadline.
    fn tokens_must_spread(&self) -> bool {
        let period = |well| well..well + WELL_FOR - SPREADS_WITHIN;
        (self.promises.well).is_some_and(|well| period(well).contains(&self.now))
    }

    fn check_tokens_spread(&mut self, epoch: Epoch) {
        self.report.tokens_spread += 1;
        let history = &self.tokens;
        let is_current = |all: &Tokens| {
            history.find_revoked(all, epoch).is_none() && !history.misses_token(all, epoch)
        };
        let is_late = |node: &ringwood_node::Node| !node.tokens().with(is_current).unwrap_or(false);
        let late = (self.members.iter()).position(|one| one.serving().is_some_and(is_late));
        if let Some(at) = late {
            let what = format!("n{at} lacks the token changes of {epoch:?} after two seconds");
            self.broken.get_or_insert((INVARIANT, what));
        }
    }
}
