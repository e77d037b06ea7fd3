//! Publishes the protections of this boot, and enforces the [demands](ringwood_control::protections) of
//! the cluster on this node.
//!
//! A start has already been checked against the local copy of the demands. That copy can be behind: the
//! cluster may have made a demand from the offer of the previous boot. A node whose offer is new or has
//! changed therefore serves nothing until the offer is committed. Any other node need not wait, because the
//! cluster demands nothing beyond its earlier offer.
//!
//! Only a topology that shows this boot counts. An earlier one is a replay, whose demands may since have
//! been waived.

use std::time::Duration;

use ringwood_control::protections::{Demands, DemandsReport, Protections};
use ringwood_control::topology::NodeState;
use ringwood_protocol::Time;

use super::super::context::Context;
use super::super::interface::StopReason;
use crate::injected_bugs::{Plant, invariant, is_planted};
use crate::node::Node;

/// The longest pause between two proposals, for each member, in milliseconds. Members that start together
/// compete for one register, and this leaves each of them time for a commit.
const PAUSE_PER_MEMBER_MS: u64 = 20;

/// This boot's part in the demands.
#[derive(Debug)]
pub(in crate::cluster) struct ProtectionGate {
    state: State,
    next_proposal: Time,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The offer is unchanged according to the local copy, and no topology shows this boot yet.
    Presumed,
    Closed,
    Open,
}

impl ProtectionGate {
    pub(in crate::cluster) fn new(node: &Node) -> Self {
        let is_unchanged = node.shared.protections.is_offer_unchanged();
        Self {
            state: if is_unchanged {
                State::Presumed
            } else {
                State::Closed
            },
            next_proposal: Time::ZERO,
        }
    }

    /// INVARIANT protections-2: returns whether this node may serve data and forward the commands of clients.
    pub(in crate::cluster) fn is_open(&self) -> bool {
        self.state != State::Closed || is_planted(Plant::WeakerOfferServesEarly)
    }

    /// Stops this node if it lacks a demanded protection, and otherwise proposes its offer. The leader also
    /// records the demands that follow from a member's removal.
    pub(in crate::cluster) fn tick(
        &mut self,
        cx: &mut Context,
        now: Time,
        boot_id: u64,
        is_leader: bool,
    ) {
        let Some(topology) = cx.metadata.topology().filter(|_| !cx.outbox.has_stopped()) else {
            return;
        };
        let me = topology.node(cx.me);
        if me.is_none_or(|me| me.start != boot_id || me.state == NodeState::Removed) {
            return;
        }
        let (demands, own) = (Demands::of(topology), cx.node.offer(boot_id));
        let latest = demands.latest_offer(cx.me);
        let is_published = latest == Some(own);
        if let Err(error) = cx
            .node
            .copy_demands(DemandsReport::of(topology), is_published)
        {
            tracing::debug!(%error, "cannot store the demanded protections; retrying");
        }
        if let Err(refusal) = own.protections.check(demands.demanded()) {
            self.state = State::Closed;
            return cx.outbox.stop(StopReason::Unprotected(refusal));
        }
        let is_unprotected = own.protections == Protections::NONE
            && cx.node.shared.protections.is_offer_unchanged()
            && topology.find_register(Demands::REGISTER).is_none();
        if is_unprotected {
            self.state = State::Open;
            return;
        }
        let is_unchanged = latest.is_some_and(|offer| offer.protections == own.protections);
        self.state = match self.state {
            _ if is_published => State::Open,
            State::Presumed if is_unchanged => State::Open,
            State::Presumed => State::Closed,
            decided => decided,
        };
        if now < self.next_proposal || is_published && !is_leader {
            return;
        }
        let next = demands.clone().with_offer(own).settled(topology);
        invariant!(
            own.protections.check(next.demanded()).is_ok(),
            "protections-1: a demand follows from the offers of all members"
        );
        if next != demands {
            let pause_max = PAUSE_PER_MEMBER_MS * topology.nodes().count() as u64;
            let pause = cx.node.shared.random.next_u64() % pause_max;
            self.next_proposal = now.after(Duration::from_millis(pause));
            cx.outbox.propose(now, next.command(topology));
        }
    }
}
