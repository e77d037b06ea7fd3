//! A model of one key that is replicated in two regions, with quorums that are local to a region.
//!
//! A version may reach any replica at any later time or never, which includes every WAN cut.
//! Contexts are exact, and all nodes apply a metadata commit at once. The main model checks
//! version vectors, stale clock reports, the serve fence and the barriers between epochs.

mod check;
mod membership;
mod shipping;
mod suites;

use shipping::Backlog;
pub use suites::{bugs, scopes};

const NODES: usize = 6;
const VERSIONS: usize = 3;

/// A set of nodes or of versions, with one bit for each.
type Set = u8;

fn each(set: Set) -> impl Iterator<Item = usize> {
    (0..8).filter(move |i| set & 1 << i != 0)
}

/// Returns whether `nodes` includes a majority of `region`.
fn is_majority(nodes: Set, region: Set) -> bool {
    (nodes & region).count_ones() > region.count_ones() / 2
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Bug {
    StableClockOfOneRegion,
    HorizonOfOneRegion,
    RemoteAckCountsLocally,
    RebuiltFromRemoteSources,
    NewRegionFilledFromOneSource,
    EachQuorumIgnoresFillingRegion,
    HintWrittenAfterVersion,
    HintDroppedWithoutFlag,
    LagResetByDroppedHint,
    LagResetByLostDisk,
    RegionReadmittedWithData,
    IncarnationsReissued,
    RegionOpenedPartlyFilled,
    FlagClearedBeforeRebuild,
}

/// The limits of a search.
#[derive(Clone, Copy)]
pub struct Scope {
    /// The replicas of each region.
    regions: [Set; 2],
    minters: Set,
    writes: usize,
    lww: bool,
    /// The nodes of which one may lose its disk.
    wipes: Set,
    /// Whether the second region is added while the first serves.
    adds_region: bool,
    /// Whether the second region may be given up, and then added again.
    removes_region: bool,
    /// Whether minters keep a queue for the other region.
    ships: bool,
}

pub struct World {
    pub bug: Option<Bug>,
    pub scope: Scope,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Version {
    minter: u8,
    /// The incarnation and the counter.
    dot: (u8, u8),
    is_delete: bool,
    /// The timestamp in a last-write-wins namespace, and otherwise 0.
    time: u8,
    /// The versions that the client had read, and all that those replaced.
    past: Set,
    /// The nodes that have acknowledged the version in the current epoch.
    acks: Set,
    /// For each region, whether a client was promised that quorum reads there see the version.
    promised: [bool; 2],
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
struct Replica {
    data: Set,
    seen: Set,
    /// The serving replicas that this one has compared in full since it was last empty.
    sources: Set,
    next_dot: (u8, u8),
    backlog: Backlog,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct State {
    minted: usize,
    versions: [Version; VERSIONS],
    replicas: [Replica; NODES],
    /// The replicas that take writes and count in the stable clock.
    members: Set,
    /// The members that also serve reads and mint versions.
    serving: Set,
    next_incarnation: u8,
    wiped: bool,
    removed: bool,
}

#[derive(Clone, Copy, Debug)]
pub enum Act {
    /// With `informed`, the write follows all that the minter holds, or under last-write-wins has
    /// the latest time. Otherwise it has no context, or the earliest time that the minter allows.
    Mint {
        at: usize,
        is_delete: bool,
        informed: bool,
    },
    /// Delivers a version, and counts the acknowledgement.
    Write {
        version: usize,
        to: usize,
    },
    Repair {
        to: usize,
        from: usize,
    },
    Purge {
        at: usize,
        version: usize,
    },
    Wipe(usize),
    Rebuilt(usize),
    AddRegion,
    OpenRegion,
    RemoveRegion,
    Recover,
    DropHint(usize),
    ClearFlag(usize),
}

impl State {
    fn all_versions(&self) -> Set {
        (1 << self.minted) - 1
    }

    fn select(&self, wanted: impl Fn(&Version) -> bool) -> Set {
        let chosen = each(self.all_versions()).filter(|v| wanted(&self.versions[*v]));
        chosen.fold(0, |set, v| set | 1 << v)
    }

    /// Returns the versions that any of `versions` replaces.
    fn replaced_by(&self, versions: Set) -> Set {
        each(versions).fold(0, |set, v| {
            let version = self.versions[v];
            set | version.past | self.select(|other| other.time < version.time)
        })
    }

    /// Rule 4: stores the versions that the replica has not seen, and drops the replaced ones.
    fn store(&mut self, at: usize, versions: Set) {
        let held = self.replicas[at].data | versions & !self.replicas[at].seen;
        self.replicas[at].data = held & !self.replaced_by(held);
        self.replicas[at].seen |= versions;
    }

    /// Rule 9: a full compare, which removes the versions that the source has seen and dropped.
    fn repair(&mut self, to: usize, from: usize) {
        let source = self.replicas[from];
        self.replicas[to].data &= source.data | !source.seen;
        self.store(to, source.data);
        let replica = &mut self.replicas[to];
        replica.seen |= source.seen;
        if self.serving & 1 << to == 0 {
            replica.sources |= self.serving & 1 << from;
        }
    }

    /// Starts an epoch. Acknowledgements from different epochs never add up to a quorum (rule 5).
    fn commit(&mut self, members: Set, serving: Set) {
        (self.members, self.serving) = (members, serving);
        self.versions
            .iter_mut()
            .for_each(|version| version.acks = 0);
        each(serving).for_each(|node| self.replicas[node].sources = 0);
    }
}

impl World {
    fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    fn region_of(&self, node: usize) -> usize {
        usize::from(self.scope.regions[1] & 1 << node != 0)
    }

    fn local(&self, node: usize) -> Set {
        self.scope.regions[self.region_of(node)]
    }

    fn remote(&self, node: usize) -> Set {
        self.scope.regions[1 - self.region_of(node)]
    }

    /// Performs the action, or returns `false` and changes nothing if the rules forbid it.
    fn perform(&self, s: &mut State, act: Act) -> bool {
        let [first, second] = self.scope.regions;
        match act {
            Act::Mint {
                at,
                is_delete,
                informed,
            } if s.minted < self.scope.writes && s.serving & 1 << at != 0 => {
                return self.mint(s, at, is_delete, informed);
            }
            Act::Write { version, to } => self.write(s, version, to),
            Act::Repair { to, from } => s.repair(to, from),
            Act::Purge { at, version } if self.may_purge(s, at, version) => {
                s.replicas[at].data &= !(1 << version);
            }
            Act::Wipe(node) if !s.wiped && s.serving & 1 << node != 0 => {
                s.wiped = true;
                s.wipe(node);
                if self.scope.ships && !self.has(Bug::LagResetByLostDisk) {
                    // The queue is lost with the disk, so the other region may lack any write.
                    s.replicas[node].backlog.flagged = Some(0);
                }
                s.commit(s.members, s.serving & !(1 << node));
            }
            Act::Rebuilt(node) if self.is_rebuilt(s, node) => {
                s.commit(s.members, s.serving | 1 << node)
            }
            Act::AddRegion if s.members == first => self.add_region(s),
            Act::OpenRegion if self.is_filled(s) => s.commit(s.members, s.serving | second),
            Act::RemoveRegion if !s.removed => self.remove_region(s),
            Act::Recover if !s.removed => self.recover(s),
            Act::DropHint(version) => return self.drop_hint(s, version),
            Act::ClearFlag(at) => return self.clear_flag(s, at),
            _ => return false,
        }
        true
    }

    fn mint(&self, s: &mut State, at: usize, is_delete: bool, informed: bool) -> bool {
        let replica = s.replicas[at];
        let mut version = Version {
            minter: at as u8,
            dot: replica.next_dot,
            is_delete,
            ..Version::default()
        };
        if self.scope.lww {
            let after = if informed {
                s.all_versions()
            } else {
                replica.seen
            };
            let tick = each(after).map(|v| s.versions[v].time / 8).max();
            version.time = (tick.unwrap_or(0) + 1) * 8 + at as u8;
        } else if informed {
            version.past = replica.data | s.replaced_by(replica.data);
        }
        if is_delete && !self.scope.lww && version.past == 0 {
            return false;
        }
        s.versions[s.minted] = version;
        s.replicas[at].next_dot.1 += 1;
        // A hint that is written separately can be lost in a crash right after the version.
        if self.scope.ships && !self.has(Bug::HintWrittenAfterVersion) {
            s.replicas[at].backlog.queued |= 1 << s.minted;
        }
        s.minted += 1;
        self.write(s, s.minted - 1, at);
        true
    }

    /// Stores a version, and records what the levels `quorum` and `each-quorum` now promise.
    fn write(&self, s: &mut State, index: usize, to: usize) {
        s.store(to, 1 << index);
        let ignores_filling = self.has(Bug::EachQuorumIgnoresFillingRegion);
        let required = if ignores_filling {
            s.serving
        } else {
            s.members
        };
        let version = &mut s.versions[index];
        let minter = &mut s.replicas[usize::from(version.minter)];
        if minter.next_dot.0 != version.dot.0 {
            // The request ended with its incarnation, so this is a late message without a client.
            return;
        }
        version.acks |= 1 << to;
        if is_majority(version.acks, self.remote(version.minter.into())) {
            minter.backlog.queued &= !(1 << index);
        }
        let home = self.region_of(version.minter.into());
        let local = self.scope.regions[home];
        version.promised[home] |= if self.has(Bug::RemoteAckCountsLocally) {
            version.acks.count_ones() > local.count_ones() / 2
        } else {
            is_majority(version.acks, local)
        };
        let satisfied = |region: &Set| region & required == 0 || is_majority(version.acks, *region);
        if self.scope.regions.iter().all(satisfied) {
            version.promised = [true; 2];
        }
        if version.promised == [true; 2] {
            // Further acknowledgements change nothing, so these states are merged.
            version.acks = 0;
        }
    }

    /// Rules 7 and 15: the stable clock and the horizon span all regions.
    fn may_purge(&self, s: &State, at: usize, version: usize) -> bool {
        if !s.versions[version].is_delete || s.replicas[at].data & 1 << version == 0 {
            return false;
        }
        let mut needed = 1 << version | s.replaced_by(1 << version);
        if self.has(Bug::HorizonOfOneRegion) {
            needed &= 1 << version | s.select(|other| self.local(at) & 1 << other.minter != 0);
        }
        let counted = if self.has(Bug::StableClockOfOneRegion) {
            self.local(at)
        } else {
            s.members
        };
        each(counted).all(|node| needed & !s.replicas[node].seen == 0)
    }

    /// Rule 11: the sources are a read quorum of the replica's own region.
    fn is_rebuilt(&self, s: &State, node: usize) -> bool {
        let region = self.region_of(node) ^ usize::from(self.has(Bug::RebuiltFromRemoteSources));
        s.serving & 1 << node == 0
            && s.serving & self.local(node) != 0
            && is_majority(s.replicas[node].sources, self.scope.regions[region])
    }

    /// Each replica of a new region fills from a read quorum of the existing region.
    fn is_filled(&self, s: &State) -> bool {
        let [first, second] = self.scope.regions;
        let filled = |node: usize| {
            let sources = s.replicas[node].sources;
            is_majority(sources, first)
                || self.has(Bug::NewRegionFilledFromOneSource) && sources != 0
        };
        let complete = each(second).all(filled)
            || self.has(Bug::RegionOpenedPartlyFilled) && each(second).any(filled);
        s.members & second != 0 && s.serving & second == 0 && complete
    }
}
