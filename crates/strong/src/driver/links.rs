//! The links of a node to its peers, which all lanes share behind one lock.
//!
//! A peer sees one session, one sequence of frames and one heartbeat, however many lanes this node
//! has. The lock covers only the header of a frame. The items are encoded and decoded outside it.
//!
//! # Invariants
//! - `lanes-3`: the items of frames and the events of links are posted under the lock, so every lane
//!   sees them in the order in which they happened.
//! - `lanes-4`: a node sends nothing while one of its lanes is blocked. Its heartbeats would otherwise
//!   keep the followers of that lane's groups from electing other leaders.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::atomic::Ordering::Relaxed;

use ringwood_protocol::Time;
use ringwood_types::NodeId;
use ringwood_wire::Kind;

use super::detours::Detours;
use super::interface::Settings;
use super::lanes::{Lanes, lock};
use super::latency::Latencies;
use super::mail::{LinkEvent, Mail};
use super::peers::Peers;
use crate::injected_bugs::{Plant, is_planted};
use crate::message::{self, Content, Envelope, Frame, Header, Item};

/// The sessions, the detours and the health of a node.
#[derive(Debug)]
pub(super) struct Links {
    pub(super) peers: Peers,
    pub(super) detours: Detours,
    pub(super) latencies: Latencies,
    /// Frames are ignored until a lane has been configured.
    pub(super) is_configured: bool,
    pub(super) has_blocked_lane: bool,
    is_draining: bool,
    /// The lanes that have found a reason why this node should lead no group.
    unfit_lanes: BTreeSet<usize>,
    /// The number of lanes that have closed their groups after a failure of the engine.
    failed_lanes: usize,
    pub(super) next_tick: Time,
    /// The complaints and the probes that have not been sent yet.
    pub(super) envelopes: Vec<Frame>,
}

/// A copy of the health of this node and of its peers, which a lane reads without the lock.
#[derive(Debug)]
pub(super) struct Health {
    pub(super) can_lead: bool,
    /// For each peer that shares groups, how many ticks it has been reachable and able to lead.
    pub(super) peers: BTreeMap<NodeId, u32>,
    pub(super) latencies: Latencies,
}

impl Links {
    pub(super) fn new(me: NodeId, boot: u64, settings: &Settings) -> Self {
        let silence_ticks = settings.ticks(settings.silence);
        Self {
            peers: Peers::new(boot, silence_ticks),
            detours: Detours::new(me, silence_ticks),
            latencies: Latencies::default(),
            is_configured: false,
            has_blocked_lane: false,
            is_draining: false,
            unfit_lanes: BTreeSet::new(),
            failed_lanes: 0,
            next_tick: Time::ZERO,
            envelopes: Vec::new(),
        }
    }

    pub(super) fn health(&self) -> Health {
        let with_ticks = |node| (node, self.peers.healthy_ticks(node));
        Health {
            can_lead: self.peers.can_lead,
            peers: self.peers.sharing().map(with_ticks).collect(),
            latencies: self.latencies.clone(),
        }
    }

    /// Records the verdict of one lane. The node can lead only if no lane objects.
    pub(super) fn set_unfit(&mut self, lane: usize, is_unfit: bool) {
        match is_unfit {
            true => self.unfit_lanes.insert(lane),
            false => self.unfit_lanes.remove(&lane),
        };
        self.peers.can_lead = self.unfit_lanes.is_empty() && !self.is_draining;
    }
}

impl Lanes {
    /// Decodes a frame, and posts its items to their lanes. This is the same as an
    /// [`Input::Frame`](super::Input::Frame), but needs no driver.
    pub fn receive(&self, sender: NodeId, kind: Kind, payload: &[u8]) {
        if sender == self.me || self.mail.is_full() || self.is_closed() {
            return;
        }
        let (envelope, frame) = Envelope::open(payload).unzip();
        if envelope.is_some_and(|one| one.to != self.me || one.from == self.me) {
            return;
        }
        let from = envelope.map_or(sender, |one| one.from);
        let decoded = match envelope.is_none_or(|one| one.content == Content::Frame) {
            true => message::decode(kind, frame.unwrap_or(payload)),
            false => Some((None, Vec::new())),
        };
        let Some((header, mut items)) = decoded else {
            return tracing::warn!(%from, %kind, "dropping a malformed frame of strong namespaces");
        };
        // A peer with as many lanes sends frames whose items all belong to one lane.
        let first = items.first().and_then(|item| self.lane_for(item));
        let only = first.filter(|_| items[1..].iter().all(|item| self.lane_for(item) == first));
        let parts =
            (only.is_none() && !items.is_empty()).then(|| self.divide(mem::take(&mut items)));

        let mut links = lock(&self.links);
        if !links.is_configured {
            return;
        }
        // Bulk frames have their own connection, which may work while the other one does not.
        if kind == Kind::Strong {
            links.detours.on_direct(sender);
        }
        if let Some(envelope) = envelope {
            links.detours.on_envelope(sender, envelope);
            if header.is_some_and(|header| header.wants_heartbeats) {
                links.detours.expect(from);
            }
        }
        let is_in_session = header.is_some_and(|one| self.receive_header(&mut links, from, &one));
        self.start_ticks(&links);
        // INVARIANT lanes-3
        let post = |lane, items: Vec<Item>| {
            let len = payload.len();
            let mail = Mail::Items {
                from,
                is_in_session,
                items,
                len,
            };
            self.mail.post(lane, mail);
        };
        if let Some(lane) = only {
            post(lane, items);
        } else if let Some(parts) = parts {
            let parts = (0..).zip(parts).filter(|(_, items)| !items.is_empty());
            parts.for_each(|(lane, items)| post(lane, items));
        }
    }

    /// The same as an [`Input::Disconnected`](super::Input::Disconnected), but needs no driver.
    pub fn disconnected(&self, node: NodeId) {
        lock(&self.links).peers.suspect(node);
    }

    /// Makes all lanes hand over their groups.
    pub(super) fn drain(&self) {
        let mut links = lock(&self.links);
        (links.is_draining, links.peers.can_lead) = (true, false);
        self.mail.broadcast(None, || Mail::Tick);
    }

    /// Starts the timer of the first lane if the links have become active.
    pub(super) fn start_ticks(&self, links: &Links) {
        if !self.needs_ticks.load(Relaxed) && (links.peers.is_active() || links.detours.is_active())
        {
            self.needs_ticks.store(true, Relaxed);
            self.mail.post(0, Mail::Tick);
        }
    }

    /// Runs the node's tick on `lane`, unless another lane has already run it.
    pub(super) fn tick(&self, links: &mut Links, now: Time, lane: usize) {
        if now < links.next_tick {
            return;
        }
        links.next_tick = now.after(self.settings.tick);
        links.latencies.expire_reports(now);
        self.check_lanes(links);
        for node in links.peers.tick() {
            self.interrupt(links, node);
            self.announce(node, LinkEvent::Lost);
        }
        let envelopes = links.detours.tick(&links.peers.watched());
        links.envelopes.extend(envelopes);
        let is_active = links.peers.is_active() || links.detours.is_active();
        self.needs_ticks.store(is_active, Relaxed);
        // An idle lane has no timer, but may have groups to hand over.
        if !links.peers.can_lead || links.latencies.is_slow() {
            self.mail.broadcast(Some(lane), || Mail::Tick);
        }
    }

    /// Records that `lane` has closed its groups because the engine has failed. The other lanes follow.
    /// After the last one, the peers wake the groups that this node has led.
    pub(super) fn on_lane_failed(&self, lane: usize, error: &ringwood_lsm::Error) {
        let mut links = lock(&self.links);
        links.set_unfit(lane, true);
        links.failed_lanes += 1;
        if links.failed_lanes == 1 {
            if !matches!(error, ringwood_lsm::Error::Closed) {
                tracing::error!(
                    %error,
                    "cannot write the shards of strong namespaces; this node hosts none until it is \
                     restarted"
                );
            }
            (self.mail).broadcast(Some(lane), || Mail::Failed(Box::new(error.clone())));
        }
        if links.failed_lanes == self.count.get() {
            self.end_sessions(&mut links);
        }
    }

    /// Returns whether the requests and responses of the frame may be used.
    fn receive_header(&self, links: &mut Links, from: NodeId, header: &Header) -> bool {
        let contact = links.peers.receive(from, header);
        if contact.is_interrupted || contact.has_restarted {
            self.interrupt(links, from);
        }
        if contact.has_restarted && !is_planted(Plant::RestsThroughRestart) {
            self.announce(from, LinkEvent::Lost);
        }
        if contact.is_back && !(contact.has_restarted && is_planted(Plant::RestsThroughRestart)) {
            self.announce(from, LinkEvent::Back);
        }
        if contact.became_reachable {
            self.announce(from, LinkEvent::Reachable);
        }
        if contact.needs_reply {
            self.mail.post(0, Mail::Tick);
        }
        contact.is_in_session
    }

    /// Detects a lane that does not collect its mail (INVARIANT lanes-4).
    fn check_lanes(&self, links: &mut Links) {
        let is_blocked = self.mail.tick() > self.settings.ticks(self.settings.silence)
            && !is_planted(Plant::BlockedLaneIgnored);
        if !mem::replace(&mut links.has_blocked_lane, is_blocked) && is_blocked {
            tracing::warn!(
                "a lane of strong namespaces is blocked; this node leaves its shards to other nodes \
                 until the lane continues. Check the disk"
            );
            self.end_sessions(links);
        }
    }

    fn end_sessions(&self, links: &mut Links) {
        for node in links.peers.announce_restart() {
            self.interrupt(links, node);
        }
        self.mail.post(0, Mail::Tick);
    }

    fn interrupt(&self, links: &mut Links, node: NodeId) {
        links.peers.next_epoch(node);
        self.announce(node, LinkEvent::Interrupted);
    }

    fn announce(&self, node: NodeId, event: LinkEvent) {
        self.mail.broadcast(None, || Mail::Link(node, event));
    }
}
