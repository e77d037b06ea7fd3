//! The faults that a node finds in itself and in its links, and the RPC that reports them.
//!
//! The failure detector sees only whether a process answers some node. It cannot see a bad disk, a
//! wrong clock or one broken link. A node answers this RPC without its disk and its cluster task,
//! on the connection that the failure detector keeps open. The answer therefore also arrives while
//! the disk hangs, or after a certificate has expired.
//!
//! # Format
//! ```text
//! FaultsRequest  empty
//! FaultsReport   count u32, Fault …
//! Fault          1 disk hung, 2 disk slow, 3 clock ahead, 4 clock behind: milliseconds varint
//!                | 5 certificate expired: node u64, Unix seconds varint
//!                | 6 TLS rejected: peer u64, text | 7 link cut: peer u64
//!                | 8 damage: file text, HealingStage | 9 repeated damage: count varint | 10 store aside
//! ```

use std::time::Duration;

use ringwood_node::HealingStage;
use ringwood_node::Node;
use ringwood_types::NodeId;
use ringwood_wire::{Encoded, Kind, Reader, RpcRequest, Writer, encoded_variants};

use crate::peer::{Outage, Peers};
use crate::telemetry::{DiskCondition, DiskMonitor};

/// Peers refuse the versions of a node whose clock is further ahead.
const AHEAD_MAX_MS: u64 = 500;
/// The measured lag can include a round trip, so this limit exceeds the timeout of a sample.
const BEHIND_MAX_MS: u64 = 5_000;
/// Frequent restarts can advance a store's time this far beyond a correct clock.
const RESTART_LEAD_MAX_MS: u64 = 60_000;
/// A failing disk can have thousands of damaged files. Reports name only this many.
const DAMAGED_FILES_MAX: usize = 10;

/// A fault that a node reports. It concerns that node, unless it names another one.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the variants document their fields")]
pub enum Fault {
    /// A write has been in progress for this long.
    DiskHung { millis: u64 },
    /// A sync typically takes this long.
    DiskSlow { millis: u64 },
    /// The clock is this far ahead.
    ClockAhead { millis: u64 },
    /// The clock is this far behind.
    ClockBehind { millis: u64 },
    /// The peer certificate of `node` expired at this time, in Unix seconds.
    CertificateExpired { node: NodeId, at: u64 },
    /// The TLS handshake with `peer` fails for this reason.
    TlsRejected { peer: NodeId, why: String },
    /// `peer` responds only through a third node.
    LinkCut { peer: NodeId },
    /// The file with this name is damaged.
    Damage { file: String, stage: HealingStage },
    /// The node has recently found damage this many times.
    RepeatedDamage { count: u64 },
    /// The node has rebuilt itself, and still has its damaged store.
    StoreAside,
}

encoded_variants!(Fault {
    1 => DiskHung { millis },
    2 => DiskSlow { millis },
    3 => ClockAhead { millis },
    4 => ClockBehind { millis },
    5 => CertificateExpired { node, at },
    6 => TlsRejected { peer, why },
    7 => LinkCut { peer },
    8 => Damage { file, stage },
    9 => RepeatedDamage { count },
    10 => StoreAside {},
});

impl Fault {
    /// Returns the current faults of `node`. A standalone node has no `peers`. Never blocks.
    pub fn find(node: &Node, disk: &DiskMonitor, peers: Option<&Peers>) -> Vec<Self> {
        let own = [Self::of_disk(disk), Self::of_clock(node, disk)];
        let mut faults: Vec<Self> = own.into_iter().flatten().collect();
        faults.extend(node.has_store_aside().then_some(Self::StoreAside));
        let damage = node.damage();
        let files = damage.files.iter().take(DAMAGED_FILES_MAX);
        faults.extend(files.map(|(file, &stage)| Self::Damage {
            file: file.clone(),
            stage,
        }));
        faults.extend(damage.is_repeated().then_some(Self::RepeatedDamage {
            count: damage.recent,
        }));
        if let Some(peers) = peers {
            let expired = peers
                .tls()
                .and_then(|tls| tls.expired_at(node.now() / 1000));
            let node = node.identity().node;
            faults.extend(expired.map(|at| Self::CertificateExpired { node, at }));
            faults.extend(peers.broken_links().into_iter().map(Self::of_link));
        }
        faults
    }

    fn of_disk(disk: &DiskMonitor) -> Option<Self> {
        match disk.condition() {
            DiskCondition::Healthy => None,
            DiskCondition::Slow(sync) => Some(Self::DiskSlow {
                millis: millis(sync),
            }),
            DiskCondition::Hung(wait) => Some(Self::DiskHung {
                millis: millis(wait),
            }),
        }
    }

    /// Nodes compare the times of their stores, and a store does not follow every jump of its
    /// machine's clock. The difference between those two counts as well.
    fn of_clock(node: &Node, disk: &DiskMonitor) -> Option<Self> {
        let engine = disk.latest();
        let ahead = match millis(node.clock_lead()) {
            lead if lead > RESTART_LEAD_MAX_MS => lead,
            _ => millis(node.system_clock_lead()).max(engine.clock_held_back_ms),
        };
        let (lag, set_back) = (millis(node.clock_lag()), engine.clock_behind_ms);
        if ahead > AHEAD_MAX_MS {
            return Some(Self::ClockAhead { millis: ahead });
        }
        let millis = lag.saturating_add(set_back);
        (lag > BEHIND_MAX_MS || set_back > RESTART_LEAD_MAX_MS)
            .then_some(Self::ClockBehind { millis })
    }

    fn of_link((peer, outage): (NodeId, Outage)) -> Self {
        match outage {
            Outage::Unreachable => Self::LinkCut { peer },
            Outage::CertificateExpired(at) => Self::CertificateExpired { node: peer, at },
            Outage::TlsRejected(why) => Self::TlsRejected { peer, why },
        }
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// A request for a node's faults.
#[derive(Clone, Copy, Debug)]
pub(super) struct FaultsRequest;

impl Encoded for FaultsRequest {
    fn write(&self, _: &mut Writer) {}

    fn read(_: &mut Reader<'_>) -> Option<Self> {
        Some(Self)
    }
}

impl RpcRequest for FaultsRequest {
    type Answer = Vec<Fault>;
    const KIND: Kind = Kind::FaultsRequest;
    const ANSWER: Kind = Kind::FaultsReport;
}
