//! [`Roster`]: tracks which nodes respond, and chooses the primary that Sentinel names.
//!
//! At each tick, the caller asks every peer for its [`Report`]. Silence is counted in ticks, so a pause
//! of this process does not make its peers look dead.
//!
//! The choice needs no consensus, because two primaries do no harm. Each node adopts the choice with
//! the highest epoch. It starts a new epoch only if neither it nor any responding peer sees the primary.
//!
//! # Invariants
//!
//! - `roster-1`: once the network is stable, all nodes of a region that reach each other name the same
//!   primary, which accepts clients.
//! - `roster-2`: the primary stays while it accepts clients, whichever other node stops, starts or
//!   loses its link to it.

use std::collections::BTreeMap;

use ringwood_wire::encoded_fields;

use super::{Directory, Listener, Mode, Roles};

/// A peer is silent once this many ticks have passed without its report.
pub const SILENT_TICKS: u32 = 6;

/// The state that a node shows to its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The node's listener, while it accepts clients.
    listener: Option<Listener>,
    /// The epoch and the primary.
    choice: Option<(u64, Listener)>,
    /// Whether the node itself has recent evidence that this primary accepts clients.
    sees_primary: bool,
}

encoded_fields!(Report {
    listener,
    choice,
    sees_primary
});

/// One node's knowledge of its peers.
#[derive(Debug, Default)]
pub struct Roster {
    own: Report,
    /// The further listeners of this node.
    pub roles: Roles,
    peers: BTreeMap<u64, Peer>,
}

#[derive(Debug, Default)]
struct Peer {
    is_in_region: bool,
    report: Option<Report>,
    roles: Roles,
    /// The ticks since the latest report.
    age: u32,
}

impl Roster {
    /// Advances the time. `peers` has the other members, each with whether it is in this node's region.
    pub fn tick(&mut self, peers: impl IntoIterator<Item = (u64, bool)>) {
        let mut known = std::mem::take(&mut self.peers);
        for (node, is_in_region) in peers {
            let peer = known.remove(&node).unwrap_or_default();
            let age = peer.age.saturating_add(1);
            self.peers.insert(
                node,
                Peer {
                    is_in_region,
                    age,
                    ..peer
                },
            );
        }
    }

    /// Records the response of a peer.
    pub fn on_report(&mut self, from: u64, report: Report, roles: Roles) {
        if let Some(peer) = self.peers.get_mut(&from) {
            (peer.report, peer.age) = (Some(report), 0);
            peer.roles = roles;
        }
    }

    /// Returns whether the node `own` has had reports from a majority of `voters` within `ticks`.
    pub fn reaches_majority(
        &self,
        own: u64,
        ticks: u32,
        voters: impl ExactSizeIterator<Item = u64>,
    ) -> bool {
        let all = voters.len();
        let responds =
            |node: &u64| *node == own || self.peers.get(node).is_some_and(|peer| peer.age < ticks);
        2 * voters.filter(responds).count() > all
    }

    /// Returns whether any peer has reported within `ticks`.
    #[must_use]
    pub fn reaches_peer(&self, ticks: u32) -> bool {
        self.peers.values().any(|peer| peer.age < ticks)
    }

    /// Updates the choice of the primary. `own` is this node's listener, if it accepts clients.
    pub fn choose(&mut self, own: Option<Listener>) {
        self.own.listener = own;
        self.own.choice = self
            .reports()
            .filter_map(|report| report.choice.clone())
            .max();
        self.own.sees_primary = self
            .own
            .choice
            .as_ref()
            .is_some_and(|(_, primary)| self.listeners().any(|one| one == primary));
        // INVARIANT roster-2
        let is_seen = self
            .reports()
            .any(|report| report.sees_primary && report.choice == self.own.choice);
        let is_informed = self
            .peers
            .values()
            .all(|peer| peer.report.is_some() || peer.age >= SILENT_TICKS);
        if !is_seen && is_informed && self.own.listener.is_some() && !self.is_losing_contact() {
            let epoch = self
                .own
                .choice
                .as_ref()
                .map_or(0, |(epoch, _)| *epoch)
                .saturating_add(1);
            self.own.choice = self.listeners().min().map(|first| (epoch, first.clone()));
            self.own.sees_primary = true;
        }
    }

    /// Returns the response to a peer.
    #[must_use]
    pub const fn report(&self) -> &Report {
        &self.own
    }

    /// Returns the directory for the clients of the node `own`, or `None` before the first choice.
    #[must_use]
    pub fn directory(&self, own: u64) -> Option<Directory> {
        let (epoch, primary) = self.own.choice.clone()?;
        let others = self.listeners().filter(|one| one.node != primary.node);
        let mut replicas = Vec::from_iter(others.cloned());
        replicas.sort();
        let mut listeners = Vec::from_iter(replicas.iter().chain([&primary]).cloned());
        listeners.sort();
        Some(Directory {
            own,
            epoch,
            primary,
            replicas,
            listeners,
        })
    }

    /// Returns the listeners in this node's region that accept clients.
    pub fn listeners(&self) -> impl Iterator<Item = &Listener> {
        self.reports().filter_map(|report| report.listener.as_ref())
    }

    /// Returns the listeners for `mode` of the peers in this region that accept clients, ordered by id.
    pub fn peers_with(&self, mode: Mode) -> impl Iterator<Item = &Listener> {
        let live = self.listeners().filter_map(|one| self.peers.get(&one.node));
        live.flat_map(|peer| &peer.roles)
            .filter_map(move |(role, listener)| (*role == mode).then_some(listener))
    }

    /// Returns whether every peer that still counts is about to fall silent. This node is then probably
    /// the one that is cut off, and its choice would displace a healthy primary when it returns.
    fn is_losing_contact(&self) -> bool {
        let newest = self.peers.values().map(|peer| peer.age).min();
        newest.is_some_and(|age| (SILENT_TICKS / 2..SILENT_TICKS).contains(&age))
    }

    /// Returns the recent reports from this node's region, including its own.
    fn reports(&self) -> impl Iterator<Item = &Report> {
        let recent = self
            .peers
            .values()
            .filter(|peer| peer.is_in_region && peer.age < SILENT_TICKS);
        recent
            .filter_map(|peer| peer.report.as_ref())
            .chain([&self.own])
    }
}
