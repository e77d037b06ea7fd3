//! Registers this boot of the node with the cluster, and keeps the node's own record up to date.
//!
//! A node must not serve from a data directory that has lost acknowledged writes (`cluster-2`).
//! Each *boot* (one run of the process) has its own id, and goes through these steps:
//!
//! 1. The rollback check asks the peers whether the directory is stale.
//! 2. The node proposes to replace the registered boot id with its new one, naming each boot id
//!    that its disk knows in turn. This is a compare-and-swap in the metadata group.
//! 3. When the topology shows the new boot id, the node stores that fact and may serve.
//!
//! If a step shows that the directory is stale, the node stops taking part in Raft and asks the
//! leader to readmit it with new incarnations (`admission`). It then rebuilds its replicas.
//!
//! A *sole voter*, the only voting member of the metadata group, commits step 2 by itself. It
//! therefore isolates each peer that has not responded to the check, until it has (`sole_voter`).

pub(super) mod protections;
mod region;

use std::time::Duration;

use ringwood_control::topology::{Command, NodeRole, NodeState, Refused, RegionRefusal};
use ringwood_protocol::Time;
use ringwood_protocol::raft::{Message, Role};
use ringwood_types::NodeId;

use super::context::Context;
use super::interface::{Effect, StopReason};
use super::message::{JoinRequest, JoinResponse};
use super::outbox::{PendingRpc, Purpose};
use super::rollback_check::{self, RollbackCheck, StartupBlocker};
use super::sole_voter::SoleVoter;
use crate::anti_entropy::scheduler::shared_partitions;
use crate::anti_entropy::streaming::StatusResponse;
use crate::coverage::sometimes;
use crate::identity::boot_ids::BootIds;

/// How long a stale node that was the sole voter waits to be readmitted. If the cluster has gained
/// no other voter since, only an operator can help.
const SOLE_VOTER_TIMEOUT: Duration = Duration::from_secs(10);

/// The registration state of this boot.
#[derive(Debug)]
pub(super) struct Registration {
    boot_ids: BootIds,
    /// The boot ids that may be registered for this disk, the most likely first. The list is empty
    /// if the node needs readmission, and `None` once this boot is registered.
    candidates: Option<Vec<u64>>,
    check: RollbackCheck,
    /// Present from a start as the sole voter until the node stops being one.
    sole_voter: Option<SoleVoter>,
    /// When a stale sole voter stops waiting for readmission.
    sole_voter_deadline: Option<Time>,
    /// Whether the node was readmitted and has not completed its registration yet.
    was_readmitted: bool,
}

impl Registration {
    /// `is_member` is whether the stored topology lists this node.
    pub(super) fn new(
        boot_ids: BootIds,
        check: RollbackCheck,
        sole_voter: Option<SoleVoter>,
        is_member: bool,
    ) -> Self {
        // INVARIANT older-2: a disk that is marked as stale stays out of Raft, unless readmission
        // has already replaced its log and it is waiting for the topology.
        let candidates = match boot_ids.is_stale() && is_member {
            true => Vec::new(),
            false => boot_ids.candidates(),
        };
        Self {
            boot_ids,
            candidates: Some(candidates),
            check,
            sole_voter,
            sole_voter_deadline: None,
            was_readmitted: false,
        }
    }

    pub(super) const fn boot_ids(&self) -> &BootIds {
        &self.boot_ids
    }

    pub(super) const fn is_registered(&self) -> bool {
        self.candidates.is_none()
    }

    pub(super) const fn is_copied(&self) -> bool {
        self.check.is_copied()
    }

    /// Returns whether this node is the Raft leader and may act as such.
    pub(super) fn is_leader(&self, cx: &Context) -> bool {
        cx.metadata.status().role == Role::Leader && !self.needs_readmission()
    }

    /// INVARIANT older-2: returns whether the node must stay out of Raft, because its disk may have
    /// lost votes or log entries.
    pub(super) fn suspends_raft(&self, cx: &Context) -> bool {
        let is_member = cx.member(cx.me).is_some();
        let is_checking = match &self.sole_voter {
            Some(sole) => !sole.is_acting(),
            None => !self.check.is_finished(),
        };
        !self.is_registered() && (self.needs_readmission() || is_member && is_checking)
    }

    /// INVARIANT sole-voter-1: returns whether Raft messages may pass between this node and `peer`,
    /// and whether this node may commit the proposals of `peer`.
    pub(super) fn admits(&self, cx: &Context, peer: NodeId) -> bool {
        (self.sole_voter.as_ref()).is_none_or(|sole| sole.admits(cx, peer))
    }

    /// Returns whether `node` is a member that this node does not [admit](Self::admits) yet.
    pub(super) fn isolates(&self, cx: &Context, node: NodeId) -> bool {
        cx.member(node).is_some() && !self.admits(cx, node)
    }

    /// Looks for proof of a stale directory in a Raft message. Returns whether Raft may process it.
    pub(super) fn on_raft_message(
        &mut self,
        cx: &mut Context,
        now: Time,
        from: NodeId,
        message: &Message,
    ) -> bool {
        if let Some(sole) = &mut self.sole_voter
            && cx.is_sole_voter()
            && sole.is_behind_leader(cx, from, message)
        {
            if sole.has_acted_alone() {
                sole.stop_diverged(cx);
            } else if !self.boot_ids.is_stale() {
                // The sender shows that other voters exist, so the node need not give up on them.
                self.sole_voter_deadline = None;
                cx.set_leader_hint(cx.addresses().into_iter().find(|(node, _)| *node == from));
                self.store_stale(cx, now);
            }
            return false;
        }
        !self.suspends_raft(cx) && self.admits(cx, from)
    }

    /// Returns the condition that keeps this node from serving, if it may need an operator.
    pub(super) fn blocker(&self, cx: &Context) -> Option<StartupBlocker> {
        if self.needs_readmission() {
            return Some(StartupBlocker::Admission);
        }
        let is_checking_copy = !self.is_registered() && self.check.is_copied();
        let outstanding = is_checking_copy.then(|| self.check.outstanding(cx))?;
        (!outstanding.is_empty()).then_some(StartupBlocker::Confirmation(outstanding))
    }

    /// Advances the registration. Once the boot is registered, reverses a permanent failure of this
    /// node and publishes changes of its addresses.
    pub(super) fn tick(&mut self, cx: &mut Context, now: Time) {
        self.tick_sole_voter(cx, now);
        if cx.outbox.has_stopped() {
            return;
        }
        if self.is_leader(cx) {
            cx.peers.on_leader_contact(now);
        }
        if let Some(me) = cx.member(cx.me)
            && me.state != NodeState::Removed
            && me.role() != cx.info.role()
        {
            let joined_as = me.role();
            return cx.outbox.stop(StopReason::RoleChanged { joined_as });
        }
        if region::has_changed(cx) {
            return cx.outbox.stop(StopReason::RegionChanged);
        }
        let record = cx.member(cx.me).map(|me| (me.state, me.start));
        // No leader contacts a removed node, and the removal can precede the node's first topology.
        // The node finds out by registering its boot id again, which changes nothing.
        let may_be_registered = record.is_none_or(|(_, id)| id == self.boot_ids.current());
        if may_be_registered && cx.peers.has_lost_leader(&cx.metadata, now) {
            self.propose_boot_id(cx, now);
        }
        let Some((state, registered_id)) = record else {
            return;
        };
        if state == NodeState::Removed {
            return cx.outbox.stop(StopReason::Removed);
        }
        if registered_id != self.boot_ids.current() {
            return self.register(cx, now);
        }
        if !self.is_registered() && !self.complete(cx, now) {
            return;
        }
        if state == NodeState::PermanentlyFailed {
            cx.outbox.propose(now, Command::Returned { node: cx.me });
        }
        publish_node_info(cx, now);
        region::publish_name(cx, now);
    }

    /// Handles a peer's response to the rollback check. `None` means that the request failed.
    pub(super) fn on_status(
        &mut self,
        cx: &mut Context,
        now: Time,
        peer: NodeId,
        response: Option<&StatusResponse>,
    ) {
        let Some(response) = response else {
            return self.check.on_timeout(peer);
        };
        let is_checking = !self.is_registered() && !self.check.is_finished();
        let mut is_stale =
            is_checking && rollback_check::proves_stale(cx, &self.boot_ids, response);
        if let Some(sole) = self.sole_voter.as_mut().filter(|_| cx.is_sole_voter()) {
            is_stale |= sole.is_behind_peer(cx, peer, response);
            match is_stale {
                true if sole.has_acted_alone() => return sole.stop_diverged(cx),
                true => {}
                false => sole.confirm(cx, peer),
            }
            sole.publish(cx);
        }
        if !is_checking {
            // The check can end while a response is in flight.
            if is_stale && !self.needs_readmission() {
                self.mark_stale(cx, now);
            }
            return;
        }
        self.check.on_response(cx, peer, response, is_stale);
        match is_stale {
            true => self.mark_stale(cx, now),
            false => self.tick(cx, now),
        }
    }

    /// Handles the refusal of a registration or of a readmission.
    pub(super) fn on_refused(&mut self, cx: &mut Context, refused: Refused) {
        match refused {
            // Another boot id is registered, so try the next candidate.
            Refused::AnotherStart => {
                if let Some(candidates) = &mut self.candidates
                    && !candidates.is_empty()
                {
                    candidates.remove(0);
                    if candidates.is_empty() {
                        tracing::warn!(
                            "the data directory is stale: it predates this node's last start. The \
                             node will be readmitted and will rebuild its data from other replicas"
                        );
                    }
                }
            }
            Refused::NodeRemoved { .. } | Refused::NodeDeparting { .. } => {
                cx.outbox.stop(StopReason::Removed);
            }
            Refused::AnotherRole { is_coordinator, .. } => {
                let joined_as = match is_coordinator {
                    true => NodeRole::Coordinator,
                    false => NodeRole::Data,
                };
                cx.outbox.stop(StopReason::RoleChanged { joined_as });
            }
            Refused::Region {
                why: RegionRefusal::AnotherRegion { .. },
            } => cx.outbox.stop(StopReason::RegionChanged),
            refused => {
                tracing::warn!(%refused, "the cluster refused to register this node's start")
            }
        }
    }

    /// Handles the response to a readmission request. A readmitted node joins Raft with an empty
    /// log. It keeps its data, which shortens the rebuild.
    pub(super) fn on_readmission(
        &mut self,
        cx: &mut Context,
        now: Time,
        response: Option<JoinResponse>,
    ) {
        match response {
            Some(JoinResponse::Accepted(state)) => {
                if let Err(error) = cx.reset_log(now, &state) {
                    tracing::error!(%error, "cannot reset the metadata log after readmission");
                    return;
                }
                self.check.on_readmitted();
                self.tick_sole_voter(cx, now);
                self.sole_voter_deadline = None;
                self.was_readmitted = true;
                self.candidates = Some(vec![self.boot_ids.current()]);
                cx.peers.bootstrap = Some(*state);
            }
            Some(JoinResponse::Redirect(leader, address)) => {
                cx.set_leader_hint(Some((leader, address)))
            }
            Some(JoinResponse::Refused(refused)) => self.on_refused(cx, refused),
            Some(JoinResponse::MemberRunning(_) | JoinResponse::RetryLater) | None => {
                cx.set_leader_hint(None)
            }
        }
    }

    /// Stops the node, because peers know a later boot of it with this generation.
    pub(super) fn on_superseded(&self, cx: &mut Context, generation: u64) {
        let store = &cx.node.shared.store;
        if let Err(error) = (self.boot_ids).mark_superseded(store.db(), store.system(), generation)
        {
            tracing::warn!(%error, "cannot record that peers know a later start of this node");
        }
        cx.outbox.stop(StopReason::Superseded { generation });
    }

    fn needs_readmission(&self) -> bool {
        self.candidates.as_ref().is_some_and(Vec::is_empty)
    }

    /// Asks the isolated peers for their status, or ends the precautions of a former sole voter.
    fn tick_sole_voter(&mut self, cx: &mut Context, now: Time) {
        let Some(sole) = &mut self.sole_voter else {
            return;
        };
        if sole.has_diverged() {
            cx.outbox.stop(StopReason::Diverged);
        } else if cx.is_sole_voter() {
            sole.publish(cx);
            for peer in sole.take_due(cx, now) {
                let disk = sole.disk_known_to(peer).unwrap_or(self.boot_ids.disk());
                let partitions = shared_partitions(cx.metadata.topology(), cx.me, Some(peer));
                cx.outbox.request_rollback_status(peer, disk, partitions);
            }
        } else if sole.release(cx) {
            cx.node.shared.admitted_peers.store(None);
            self.sole_voter = None;
        }
    }

    /// Takes the next step while the topology shows a boot id other than the current one.
    fn register(&mut self, cx: &mut Context, now: Time) {
        if self.is_registered() {
            // INVARIANT cluster-2: this boot was registered, so the other boot id is a later one.
            return cx.outbox.stop(StopReason::Replaced);
        }
        if self.needs_readmission() {
            return match self.sole_voter_deadline {
                Some(deadline) if deadline <= now => cx.outbox.stop(StopReason::StaleSoleVoter),
                _ => self.request_readmission(cx, now),
            };
        }
        // INVARIANT older-2: a log that has lost synced writes may have lost votes too. The
        // directory is not marked as stale on disk here, so `ringwood vouch` can still overrule
        // this.
        if self.boot_ids.has_lost_tail() && !self.was_readmitted && !cx.is_sole_voter() {
            tracing::warn!(
                "the log lacks writes that were synced, so this node does not vote. It will be readmitted \
                 and rebuilt once enough voters are reachable"
            );
            self.check.finish();
            return self.request_readmission(cx, now);
        }
        let disk = |peer| {
            let earlier = self
                .sole_voter
                .as_ref()
                .and_then(|sole| sole.disk_known_to(peer));
            earlier.unwrap_or(self.boot_ids.disk())
        };
        if !self.check.poll(cx, now, disk) {
            return;
        }
        if !self.check.is_inconclusive() {
            let has_responded = |peer| self.check.has_responded(peer);
            if (self.sole_voter.as_mut())
                .is_none_or(|sole| sole.isolate(cx, &self.boot_ids, has_responded))
            {
                self.propose_boot_id(cx, now);
            }
            return;
        }
        if cx.is_sole_voter() {
            return self.look_for_other_voters(cx, now);
        }
        sometimes!(CopyDistrusted);
        tracing::warn!(
            "the data directory is a copy, and the other members cannot confirm that it is up to \
             date; this node will be readmitted and rebuilt once enough voters are reachable. If \
             the copy was taken after this node last stopped, stop this node and run \
             `ringwood vouch DIR`"
        );
        self.request_readmission(cx, now);
    }

    /// Proposes the current boot id in place of the most likely candidate, or of itself.
    fn propose_boot_id(&self, cx: &mut Context, now: Time) {
        let current = self.boot_ids.current();
        let candidate = self.candidates.as_ref().and_then(|all| all.first());
        let command = Command::Start {
            node: cx.me,
            previous: *candidate.unwrap_or(&current),
            start: current,
        };
        let purpose = match self.is_registered() {
            true => Purpose::Confirm,
            false => Purpose::Register,
        };
        cx.outbox.propose_for(now, command, purpose);
    }

    /// Records on disk that the topology shows the current boot id. Returns whether the node may
    /// serve.
    fn complete(&mut self, cx: &mut Context, now: Time) -> bool {
        if self.check.contradicts_topology(cx) {
            self.mark_stale(cx, now);
            return false;
        }
        let shared = &cx.node.shared;
        // A readmitted disk takes a new id, because the peers' watermarks for the old id do not
        // describe its contents. So does a disk whose old watermarks have yet to be checked.
        let is_unchecked = |sole: &SoleVoter| sole.awaits_watermark_of(self.boot_ids.disk());
        let needs_new_id =
            self.was_readmitted || self.sole_voter.as_ref().is_some_and(is_unchecked);
        let disk = needs_new_id.then(|| shared.random.next_u64());
        let (db, system) = (shared.store.db(), shared.store.system());
        if let Err(error) = self.boot_ids.mark_registered(db, system, disk) {
            tracing::debug!(%error, "cannot record that this start is registered; retrying");
            return false;
        }
        shared.disk_marks.set_own(self.boot_ids.disk());
        self.candidates = None;
        self.check = RollbackCheck::default();
        self.sole_voter_deadline = None;
        self.was_readmitted = false;
        true
    }

    /// Requests the readmission of a directory that has proved to be stale.
    fn mark_stale(&mut self, cx: &mut Context, now: Time) {
        if !cx.is_sole_voter() {
            return self.store_stale(cx, now);
        }
        // Mark the directory as a copy, so that the next boot waits for every peer. Otherwise that
        // boot would serve the stale data if the peer with the proof were down or had crashed.
        let store = &cx.node.shared.store;
        if let Err(error) = self.boot_ids.mark_copied(store.db(), store.system()) {
            tracing::error!(%error, "cannot record that the data directory is stale");
        }
        self.look_for_other_voters(cx, now);
    }

    /// Records on disk that the directory is stale, and requests readmission.
    fn store_stale(&mut self, cx: &mut Context, now: Time) {
        let shared = &cx.node.shared;
        let (db, system) = (shared.store.db(), shared.store.system());
        if let Err(error) = self.boot_ids.mark_stale(db, system, &*shared.random) {
            tracing::error!(%error, "cannot record that the data directory is stale");
            return;
        }
        sometimes!(OlderDisk);
        shared.disk_marks.set_own(self.boot_ids.disk());
        self.check.finish();
        tracing::warn!(
            "the data directory is stale: it lacks writes that this node has acknowledged. The \
             node will be readmitted and rebuilt once enough voters are reachable. If the voters \
             are lost, see `ringwood recover`"
        );
        self.request_readmission(cx, now);
    }

    /// Requests readmission for a limited time. The stored log names this node as the sole voter,
    /// but that log may be stale too.
    fn look_for_other_voters(&mut self, cx: &mut Context, now: Time) {
        self.check.finish();
        self.sole_voter_deadline = Some(now.after(SOLE_VOTER_TIMEOUT));
        self.request_readmission(cx, now);
    }

    /// Abandons the remaining candidates, and sends a join request unless one is in flight.
    fn request_readmission(&mut self, cx: &mut Context, now: Time) {
        self.candidates = Some(Vec::new());
        if (cx.outbox.pending_rpcs()).any(|rpc| matches!(rpc, PendingRpc::Readmit)) {
            return;
        }
        if let Some(to) = cx.route(now, self.is_leader(cx)) {
            let number = cx.outbox.start_rpc(PendingRpc::Readmit);
            let join = JoinRequest(cx.info.to_new_node(cx.me, self.boot_ids.current()));
            cx.outbox.push(Effect::Join { to, number, join });
        }
    }
}

/// Handles the commit of a registration. A node whose address has changed receives no topology
/// until the cluster knows the new address, so it publishes the address immediately.
pub(super) fn on_accepted(cx: &mut Context, now: Time) {
    cx.peers.on_leader_contact(now);
    publish_node_info(cx, now);
}

/// Proposes this node's addresses, zone and weight if they differ from the topology.
fn publish_node_info(cx: &mut Context, now: Time) {
    if let Some(change) = cx.member(cx.me).and_then(|me| cx.info.diff(me)) {
        let node = cx.me;
        cx.outbox.propose(now, Command::SetNode { node, change });
    }
}
