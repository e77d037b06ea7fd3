//! Strong namespaces on a node: binds their driver to the node's engine, catalog and view.
//!
//! `ringwood-strong` holds the logic. [`Strong`] tells its [`Driver`] which groups exist, and adds
//! the node's durability watermark to every frame. The child module `request` validates requests on
//! the caller's thread.
//!
//! # Invariants
//! - `strong-1`: a cluster member hosts no group and sends no frame before it has a view. The view
//!   arrives once the node's boot is registered, so a stale disk never votes under its old identity.
//! - `strong-2`: a node records the watermark of a frame before it uses the frame (`disk-mark-1`).
//!   A frame that passes through a third node keeps the watermark of its origin.
//!
//! # Formats
//! ```text
//! peer message:                              frame of the driver | disk id u64 | synced change u64
//! keyspace `system`, key "strong-directory": directory id u64
//! ```

mod report;
mod request;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use ringwood_lsm::Durability;
use ringwood_protocol::Time;
use ringwood_protocol::region::RegionId;
use ringwood_protocol::topology::View;
use ringwood_strong::driver::{Configuration, Driver, Effect, Input, NamespaceOptions, Settings};
use ringwood_strong::group::DirectReads;
use ringwood_strong::message::{Envelope, Frame};
use ringwood_strong::model::Now;
use ringwood_types::NodeId;
use ringwood_wire::Reader;
use ringwood_wire::Versions;

use crate::identity::DIRECTORY_KEY;
use crate::identity::watermark::DurableWatermark;
use crate::namespace::Namespace;
use crate::node::Node;

/// The size of the watermark at the end of a frame, in bytes.
const WATERMARK_LEN: usize = 16;
/// How often a busy driver checks whether a namespace has reached or left its quota.
const QUOTA_INTERVAL: Duration = Duration::from_millis(100);
/// The pause before a failed configuration is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The driver of a node's strong namespaces. A node must have at most one.
///
/// This is a sans-I/O state machine. Its owner runs a *turn* when inputs arrive, when the view or the
/// namespaces change, and at [`next_deadline`](Self::next_deadline):
///
/// 1. If [`is_outdated`](Self::is_outdated), call [`reconfigure`](Self::reconfigure).
/// 2. Pass each input to [`handle`](Self::handle).
/// 3. Call [`turn`](Self::turn), and perform the effects from [`poll_effect`](Self::poll_effect).
#[derive(Debug)]
pub struct Strong {
    node: Node,
    driver: Driver,
    /// The messages that this node passes on between two peers whose link is cut.
    in_transit: VecDeque<Frame>,
    /// The view and the catalog version that the driver has.
    source: Option<(Option<Arc<View>>, u64)>,
    /// The namespaces with a storage quota, and whether the driver takes it as reached.
    quotas: Vec<(Arc<Namespace>, bool)>,
    next_quota_check: Time,
    retry_at: Option<Time>,
    /// Whether the data directory has yet to be compared with the recorded one.
    checks_directory: bool,
}

/// The relation of the data directory to the recorded one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Directory {
    Recorded,
    /// The directory is not the recorded one, but lacks no revision that its groups have issued.
    New,
    /// The directory may be an older copy of the recorded one.
    Copied,
}

impl Strong {
    /// Creates a driver that hosts nothing yet. This does not touch the disk.
    #[must_use]
    pub fn new(node: &Node, mut settings: Settings) -> Self {
        let shared = &node.shared;
        let group = &mut settings.group;
        let engine_limit = shared.limits.batch_len_max;
        group.batch_len_max = group.batch_len_max.min(engine_limit / 2);
        group.entry_len_max = group.entry_len_max.min(engine_limit);
        let (db, boot) = (node.engine().clone(), shared.random.next_u64());
        Self {
            driver: Driver::new(
                db,
                shared.data_options.clone(),
                shared.identity.node,
                boot,
                settings,
            ),
            node: node.clone(),
            in_transit: VecDeque::new(),
            source: None,
            quotas: Vec::new(),
            next_quota_check: Time::ZERO,
            retry_at: None,
            checks_directory: true,
        }
    }

    /// Returns the driver, for its status.
    #[must_use]
    pub const fn driver(&self) -> &Driver {
        &self.driver
    }

    /// See [`Driver::offer_reads`].
    pub fn offer_reads(&mut self, reads: DirectReads) {
        self.driver.offer_reads(reads);
    }

    /// Adds the time of the majority to the monotonic time of a turn.
    #[must_use]
    pub fn now(&self, monotonic: Time) -> Now {
        let time = self.node.majority_time();
        Now {
            wall: time.reached,
            uncertainty_ms: time.latest - time.reached,
            monotonic,
        }
    }

    /// Returns whether the view, a namespace or the state of a quota has changed since the last
    /// [`reconfigure`](Self::reconfigure). This is cheap.
    pub fn is_outdated(&mut self, now: Time) -> bool {
        let shared = &self.node.shared;
        let is_current = |(view, changes): &(Option<Arc<View>>, u64)| {
            let installed = shared.view.load();
            view.as_ref().map(Arc::as_ptr) == installed.as_ref().map(Arc::as_ptr)
                && *changes == shared.catalog.changes()
        };
        if !self.source.as_ref().is_some_and(is_current) {
            return true;
        }
        if now < self.next_quota_check {
            return self.retry_at.is_some_and(|at| at <= now);
        }
        self.next_quota_check = now.after(QUOTA_INTERVAL);
        let has_changed = |(one, was): &(Arc<Namespace>, bool)| is_quota_reached(one) != *was;
        self.quotas.iter().any(has_changed) || self.retry_at.is_some_and(|at| at <= now)
    }

    /// Opens, configures and deletes groups to match the view and the catalog. This may wait for the
    /// disk.
    pub fn reconfigure(&mut self, now: Time) {
        let shared = &self.node.shared;
        // ORDER: a change after this line is noticed by the next turn.
        self.source = Some((self.node.view(), shared.catalog.changes()));
        self.retry_at = None;
        let mut namespaces = shared.catalog.list();
        namespaces.retain(|namespace| namespace.policy().is_strong());
        let has_quota = |one: &&Arc<Namespace>| one.policy().bytes_max.is_some();
        let quotas = namespaces.iter().filter(has_quota);
        self.quotas = (quotas.map(|one| (Arc::clone(one), is_quota_reached(one)))).collect();
        // INVARIANT strong-1
        let Some(view) = self.node.groups() else {
            return;
        };
        let options = |namespace: &Arc<Namespace>| {
            let is_full = |(one, is_reached): &(Arc<Namespace>, bool)| {
                *is_reached && one.id() == namespace.id()
            };
            let options = NamespaceOptions {
                sharding: self.node.strong_layout(namespace).sharding,
                history: namespace.policy().history(),
                is_quota_reached: self.quotas.iter().any(is_full),
            };
            (namespace.id(), options)
        };
        let namespaces: BTreeMap<_, _> = namespaces.iter().map(options).collect();
        let directory =
            (self.checks_directory && !view.groups.is_empty()).then(|| self.directory());
        let configuration = Configuration {
            view,
            namespaces,
            nodes: self.active_nodes(),
            regions: self.regions(),
            is_rolled_back: directory == Some(Directory::Copied),
            protocol: (self.node.view()).map_or(Versions::OURS.newest(), |view| view.protocol()),
        };
        if let Err(error) = self.driver.configure(self.now(now), &configuration) {
            tracing::error!(%error, "cannot open the shards of strong namespaces; retrying");
            self.retry_at = Some(now.after(RETRY_PAUSE));
        } else if let Some(directory) = directory {
            // ORDER: the groups have stored that they must skip revisions.
            self.checks_directory = false;
            if directory != Directory::Recorded {
                self.record_directory();
            }
        }
    }

    /// Handles one input. Its effects appear after [`turn`](Self::turn).
    pub fn handle(&mut self, now: Now, mut input: Input) {
        if let Input::Frame {
            from,
            kind,
            payload,
        } = &mut input
        {
            let me = self.node.shared.identity.node;
            let (origin, to) =
                Envelope::open(payload).map_or((*from, me), |(one, _)| (one.from, one.to));
            // INVARIANT sole-voter-1
            let is_admitted = |node| node == *from || node == me || self.node.admits_peer(node);
            if !(self.node.admits_peer(*from) && is_admitted(origin) && is_admitted(to)) {
                return;
            }
            if to != me {
                // INVARIANT strong-1
                if origin == *from && self.node.view().is_some() {
                    let (kind, payload) = (*kind, std::mem::take(payload));
                    self.in_transit.push_back(Frame { to, kind, payload });
                }
                return;
            }
            let Some(watermark) = take_watermark(payload) else {
                return tracing::warn!(%from, "dropping a truncated frame of strong namespaces");
            };
            // INVARIANT strong-2
            self.node.shared.disk_marks.record(watermark);
        }
        self.driver.handle(now, input);
    }

    /// Runs the timers that are due, and completes the work of the inputs since the last turn.
    pub fn turn(&mut self, now: Now) {
        let store = &self.node.shared.store;
        let is_suspect = now.uncertainty_ms > 0 && store.peer_time().is_skewed(store.own_time());
        self.driver.set_clock_suspect(is_suspect);
        self.driver.turn(now);
    }

    /// Returns the next effect to perform.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        if let Some(frame) = self.in_transit.pop_front() {
            return Some(Effect::Send(frame));
        }
        let is_admitted = |effect: &Effect| match effect {
            Effect::Send(frame) => {
                self.node.admits_peer(frame.to)
                    && Envelope::open(&frame.payload)
                        .is_none_or(|(one, _)| self.node.admits_peer(one.to))
            }
            _ => true,
        };
        let mut effect = std::iter::from_fn(|| self.driver.poll_effect()).find(is_admitted)?;
        if let Effect::Send(frame) = &mut effect {
            let DurableWatermark { disk, change } = self.node.replica().watermark();
            frame.payload.extend(disk.to_le_bytes());
            frame.payload.extend(change.to_le_bytes());
        }
        Some(effect)
    }

    /// Returns the time of the next turn if no input arrives, or `None` if no timer runs.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Time> {
        let deadlines = self.driver.next_deadline().into_iter();
        deadlines.chain(self.retry_at).min()
    }

    fn active_nodes(&self) -> Vec<NodeId> {
        let view = self.node.view();
        let nodes = view.iter().flat_map(|view| view.nodes());
        let active = nodes.filter(|node| node.state.is_active());
        active.map(|node| node.id).collect()
    }

    /// Returns the region of each node, or nothing if the cluster has only one region.
    fn regions(&self) -> BTreeMap<NodeId, RegionId> {
        let view = self.node.view();
        let view = view.filter(|view| view.regions().iter().len() > 1);
        let nodes = view.iter().flat_map(|view| view.nodes());
        nodes.map(|node| (node.id, node.region)).collect()
    }

    /// Compares the data directory with the one in which this node last had strong namespaces.
    fn directory(&self) -> Directory {
        let stored = self.node.shared.store.system().get(DIRECTORY_KEY);
        let is_set_back = self.node.engine().open_report().is_set_back;
        // In a larger cluster, the rollback check gives a stale disk a new identity.
        let has_peers = self.node.view().is_some_and(|view| view.nodes().len() > 1);
        match stored {
            Ok(Some(stored)) if *stored == self.directory_id() && !is_set_back => {
                Directory::Recorded
            }
            Ok(None) => Directory::New,
            _ if has_peers => Directory::New,
            _ => Directory::Copied,
        }
    }

    fn record_directory(&self) {
        let system = self.node.shared.store.system();
        if let Err(error) = system.put(DIRECTORY_KEY, &self.directory_id(), Durability::Synced) {
            tracing::debug!(%error, "cannot record the id of the data directory");
        }
    }

    fn directory_id(&self) -> [u8; 8] {
        let place = self.node.engine().open_report().place;
        place.unwrap_or_default().to_le_bytes()
    }
}

fn is_quota_reached(namespace: &Namespace) -> bool {
    let limit = namespace.policy().bytes_max;
    limit.is_some_and(|limit| namespace.quota_bytes() >= limit)
}

/// Removes the watermark from the end of a frame.
fn take_watermark(payload: &mut Vec<u8>) -> Option<DurableWatermark> {
    let start = payload.len().checked_sub(WATERMARK_LEN)?;
    let mut reader = Reader(&payload[start..]);
    let (disk, change) = (reader.u64()?, reader.u64()?);
    payload.truncate(start);
    Some(DurableWatermark { disk, change })
}
