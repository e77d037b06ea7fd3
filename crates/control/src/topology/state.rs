//! The topology state machine, which applies commands deterministically in log order.
//!
//! [`Topology::apply`] is the entry point. Each command is fully validated before any change, so a
//! rejected command has no effect. The state is divided by subject:
//!
//! | Module | State | Subject |
//! |---|---|---|
//! | `members` | [`Members`] | Nodes, their starts and their regions |
//! | `partitions` | `Partitions` | Replicas, moves, rebuilds, incarnations and doubts |
//! | `shards` | [`Groups`] | The Raft groups of strong namespaces, their homes, splits and merges |
//! | `namespaces` | [`Namespaces`] | Names and policies, restores and the trash |
//! | `tokens` | [`Tokens`] | Issued tokens |
//!
//! Each of these types has private fields, and answers the queries that need no other subject. A
//! command that needs the epoch or another subject is a method of [`Topology`]. It is in the module of
//! the subject that it changes, and it changes the other subjects through their methods.
//!
//! The other modules concern the whole cluster: its settings, its protocol version, the registers,
//! and its founding and recovery.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use ringwood_types::{ClusterId, Epoch, Incarnation, NamespaceId, Ring};
use ringwood_wire::Versions;

use super::command::{Applied, Attestation, Command, NewNode, Outcome, Refused, Request};
use super::dedup::DedupTable;
use super::injected_bugs::{Plant, Planted};
use super::model::{AutoRebalance, Namespace, NodeState, Register, Replica, Settings, majority};
use super::region::Regions;
use super::token::Tokens;
use crate::region::RegionId;

mod auto_rebalance;
mod check;
mod force_new_cluster;
mod founding;
mod members;
mod namespaces;
mod partitions;
mod protocol;
mod registers;
pub(super) mod replay;
mod settings;
mod shards;
mod survivors;
mod tokens;

pub use check::Violation;
pub use members::Members;
pub use namespaces::{DEFAULT_NAMESPACE, Namespaces};
pub(super) use partitions::Partitions;
pub use partitions::Witnesses;
pub use shards::{GroupView, Groups};

/// The state of a standalone node from which a cluster is bootstrapped. Its stored data is kept as
/// is.
#[derive(Clone, Debug)]
pub struct Origin {
    /// The random id of the new cluster.
    pub cluster: ClusterId,
    /// The node, with its existing id.
    pub node: NewNode,
    /// The incarnation under which the node has minted in all partitions.
    pub incarnation: Incarnation,
    /// The mapping of keys to partitions.
    pub ring: Ring,
    /// The secret that signs cursors.
    pub cursor_secret: [u8; 32],
    /// The existing namespaces, with their ids.
    pub namespaces: Vec<Namespace>,
    /// The id for the next namespace.
    pub next_namespace: NamespaceId,
}

/// The cluster metadata that the metadata group has committed.
#[derive(Clone, Debug)]
pub struct Topology {
    pub(super) cluster: ClusterId,
    pub(super) cursor_secret: [u8; 32],
    pub(super) epoch: Epoch,
    /// The epoch of the last change that invalidates plans.
    pub(super) layout: Epoch,
    pub(super) settings: Settings,
    pub(super) registers: BTreeMap<String, Register>,
    /// The version of the peer protocol that every member supports.
    pub(super) protocol: u16,
    pub(super) auto_rebalance: AutoRebalance,
    pub(super) members: Members,
    pub(super) partitions: Partitions,
    pub(super) namespaces: Namespaces,
    /// Shared with the views until a group changes.
    pub(super) groups: Arc<Groups>,
    /// Shared with the request path until a token changes.
    pub(super) tokens: Arc<Tokens>,
    pub(super) dedup: DedupTable,
    pub(super) planted: Planted,
}

/// The kind of change that a command made.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Changed {
    /// The topology was already in the requested state.
    Nothing,
    /// A change that does not invalidate plans.
    Something,
    /// A change that invalidates plans.
    Layout,
    /// A namespace was created.
    Namespace(NamespaceId),
}

/// The data that survived on a disk.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kept {
    /// All data survived, or its reads fail until it has been refilled.
    All,
    /// All writes acknowledged as durable survived, but the tail of the log may be lost.
    Prefix,
    /// The disk has an older state, partial data or none.
    Less,
}

type Change = Result<Changed, Refused>;

impl Topology {
    /// Creates a cluster of one node, which hosts all partitions. The cluster has all features of
    /// this release, unless it is then [limited](Self::limited_to).
    #[must_use]
    pub fn bootstrap(origin: Origin) -> Self {
        let epoch = Epoch::new(1);
        let replica = Replica {
            node: origin.node.id,
            incarnation: origin.incarnation,
            since: epoch,
            rebuilding: false,
        };
        let regions = Regions::first(&origin.node.region, Settings::default().replicas);
        let namespaces = origin.namespaces.into_iter().map(|one| (one.id, one));
        let mut topology = Self {
            cluster: origin.cluster,
            cursor_secret: origin.cursor_secret,
            epoch,
            layout: epoch,
            settings: Settings::default(),
            registers: BTreeMap::new(),
            protocol: Versions::OURS.newest(),
            auto_rebalance: AutoRebalance::Idle,
            members: Members::new(BTreeMap::new(), regions),
            partitions: Partitions::with_sole_replica(origin.ring, replica),
            namespaces: Namespaces::new(namespaces.collect(), Some(origin.next_namespace)),
            groups: Arc::default(),
            tokens: Arc::default(),
            dedup: DedupTable::default(),
            planted: Planted::default(),
        };
        topology.insert_node(origin.node, RegionId::FIRST, epoch);
        topology
    }

    /// Injects a bug.
    #[cfg(feature = "plant")]
    #[must_use]
    pub fn planted(mut self, defect: Plant) -> Self {
        self.planted = Planted::new(defect);
        self
    }

    /// Applies the next command of the log. The same sequence of commands gives the same state and
    /// outcomes on every node.
    ///
    /// # Errors
    /// [`Refused`] if the command is rejected. Only the rejection itself is recorded, so that a
    /// duplicate gets the same outcome.
    pub fn apply(&mut self, request: &Request) -> Outcome {
        let known = self.dedup.lookup(request.id);
        if let Some(outcome) = known.filter(|_| !self.planted.has(Plant::AppliedTwice)) {
            return outcome;
        }
        let singles = self.partitions.single_replicas();
        let outcome = self.change(&request.command).map(|changed| {
            if changed != Changed::Nothing {
                self.count_losses(&request.command, singles);
                self.make_room_for_groups();
                if matches!(
                    request.command,
                    Command::BeginSplit { .. }
                        | Command::BeginMerge { .. }
                        | Command::CreateStrongNamespace { .. }
                        | Command::CreateHomedNamespace { .. }
                ) {
                    self.make_room_for_tables();
                }
                self.epoch = self.next_epoch();
                self.retarget_groups();
            }
            if changed == Changed::Layout {
                self.layout = self.epoch;
            }
            if cfg!(debug_assertions) && changed != Changed::Nothing && !self.planted.has_any() {
                self.assert_invariants(&request.command);
            }
            Applied {
                epoch: self.epoch,
                namespace: match changed {
                    Changed::Namespace(id) => Some(id),
                    _ => None,
                },
            }
        });
        self.dedup.record(request.id, outcome);
        outcome
    }

    /// Returns the topology of a standalone node after `command`. Such a node has no log and no epochs, and it
    /// stores the register of a [`Command::Stage`] itself.
    ///
    /// # Errors
    /// [`Refused`] if the command is rejected.
    pub fn after_standalone(mut self, command: &Command) -> Result<Self, Refused> {
        match command {
            Command::Stage { step, .. } => self.after_staging(step),
            Command::BeginRenewal {
                namespace,
                generation,
            } => Ok(self.with_generation(*namespace, *generation)),
            _ => self.change(command).map(|_| self),
        }
    }

    fn change(&mut self, command: &Command) -> Change {
        match command {
            Command::AddNode { node } => self.add_node(node),
            Command::SetNode { node, change } => self.members.set_node(*node, change),
            Command::Leave { node, fewer } => self.leave(*node, *fewer),
            Command::Left { node, clear } => self.left(*node, *clear),
            Command::Stay { node } => self.stay(*node),
            Command::MarkPermanentlyFailed { node, by_operator } => {
                self.mark_failed(*node, *by_operator)
            }
            Command::Returned { node } => self.returned(*node),
            Command::Remove { node, fewer } => self.remove(*node, *fewer),
            Command::Replace { old, new } => self.replace(*old, *new),
            Command::SetSettings { before, after } => self.set_settings(before, after),
            Command::Start {
                node,
                previous,
                start,
            } => self.start(*node, *previous, *start),
            Command::UncleanStart {
                node,
                previous,
                start,
            } => self.unclean_start(*node, *previous, *start),
            Command::RenewReplicas {
                node,
                start,
                partitions,
            } => self.renew_replicas(*node, *start, partitions),
            Command::ReissueReplicas {
                node,
                start,
                partitions,
            } => self.reissue_replicas(*node, *start, partitions, Kept::All),
            Command::AddDoubts { doubts } => self.add_doubts(doubts),
            Command::AcceptDoubts { doubts } => self.accept_doubts(doubts),
            Command::NewIncarnation {
                node,
                start,
                partitions,
            } => self.new_incarnation(*node, *start, partitions.as_deref()),
            Command::Rebuilt {
                partition,
                incarnation,
                compared,
                fence,
            } => self.rebuilt(*partition, *incarnation, compared, fence),
            Command::AcceptLoss { partitions } => self.accept_loss(partitions),
            Command::Cancel { from: None } => {
                let changed = self.cancel(None)?;
                Ok(self.clear_due_rebalance(changed))
            }
            Command::Cancel { from } => self.cancel(*from),
            Command::ApplyPlan { based_on, wanted } => self.apply_plan(*based_on, wanted),
            Command::Begin { partition } => self.begin(*partition),
            Command::Streamed {
                partition,
                began,
                sources,
            } => self.streamed(*partition, *began, sources),
            Command::ReadNew {
                partition,
                began,
                fence,
            } => self.read_new(*partition, *began, fence),
            Command::UseNew {
                partition,
                began,
                applied,
            } => self.use_new(*partition, *began, applied),
            Command::CleanedUp {
                partition,
                began,
                leaver,
            } => self.cleaned_up(*partition, *began, *leaver),
            Command::Abort { partition, began } => self.abort(*partition, *began),
            Command::AbortDone {
                partition,
                began,
                applied,
            } => self.abort_done(*partition, *began, applied),
            Command::Retire {
                partition,
                incarnation,
                up_to,
            } => self.retire(*partition, *incarnation, *up_to),
            Command::Close { closing, clear } => self.close(closing, clear),
            Command::Settle {
                partition,
                incarnation,
                agreed,
            } => self.settle(*partition, *incarnation, agreed),
            Command::Forget {
                partition,
                incarnation,
                covered,
            } => self.forget(*partition, *incarnation, covered),
            Command::CreateNamespace { name, policy } => self.namespaces.create(name, policy),
            Command::UpdateNamespace {
                id,
                revision,
                policy,
            } => self.namespaces.update(*id, *revision, policy),
            Command::DropUnchangedNamespace { id, revision } => {
                self.drop_unchanged_namespace(*id, *revision)
            }
            Command::DropNamespace { id } => self.drop_namespace(*id),
            Command::SetRegister {
                name,
                revision,
                value,
            } => self.set_register(name, *revision, value),
            Command::Stage {
                register,
                revision,
                value,
                step,
            } => self.stage(register, *revision, value, step),
            Command::Trash { step } => self.change_trash(step),
            Command::RaiseProtocol { version } => Ok(self.raise_protocol(*version)),
            Command::SetAutoRebalance { enabled } => self.set_auto_rebalance(*enabled),
            Command::AutoRebalance { based_on, wanted } => {
                self.start_auto_rebalance(*based_on, wanted)
            }
            Command::CreateStrongNamespace {
                name,
                policy,
                shards,
                generation,
            } => self.create_strong_namespace(name, policy, *shards, *generation, None),
            Command::CreateHomedNamespace {
                name,
                policy,
                shards,
                generation,
                home,
            } => self.create_strong_namespace(name, policy, *shards, *generation, Some(*home)),
            Command::SetHome {
                namespace,
                home,
                survivors,
            } => self.set_home(*namespace, *home, survivors),
            Command::GroupMembers {
                group,
                generation,
                index,
                epoch,
                voters,
            } => self.record_voters(*group, *generation, *index, *epoch, voters),
            Command::FreezeGroup { group, generation } => self.freeze_group(*group, *generation),
            Command::BeginRenewal {
                namespace,
                generation,
            } => self.begin_renewal(*namespace, *generation),
            Command::FinishRenewal {
                group,
                seal,
                voters,
            } => self.finish_renewal(*group, *seal, voters),
            Command::ForceGroup {
                group,
                generation,
                survivor,
            } => self.force_group(*group, *generation, *survivor),
            Command::BeginSplit {
                group,
                boundary,
                homes,
            } => self.begin_split(*group, boundary.as_ref(), homes),
            Command::ConfirmSplit { child } => self.confirm_split(*child),
            Command::FinishSplit {
                child,
                sealed,
                filled,
            } => self.finish_split(*child, *sealed, *filled),
            Command::AbortSplit { child, reason } => self.abort_split(*child, *reason),
            Command::BeginMerge { lower, upper } => self.begin_merge(*lower, *upper),
            Command::ReadyToMerge {
                group,
                child,
                index,
                fence,
            } => self.ready_to_merge(*group, *child, *index, *fence),
            Command::RemoveShard { group } => self.remove_shard(*group),
            Command::PlaceGroup {
                group,
                home,
                leader,
            } => self.place_group(*group, *home, *leader),
            Command::CreateToken { token } => self.create_token(token),
            Command::RevokeToken { name } => self.revoke_token(name),
            Command::NameRegion { node, name } => self.name_region(*node, name),
            Command::SetRegionReplicas { replicas } => self.set_region_replicas(replicas),
            Command::SetMaxLag { seconds } => self.set_max_lag(*seconds),
            Command::OpenRegion { region } => self.open_region(*region),
            Command::RemoveRegion { name } => self.remove_region(name),
        }
    }

    /// Returns the cluster id.
    #[must_use]
    pub const fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Returns the secret that signs cursors.
    #[must_use]
    pub const fn cursor_secret(&self) -> &[u8; 32] {
        &self.cursor_secret
    }

    /// Returns the epoch of the last change.
    #[must_use]
    pub const fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the layout epoch: the epoch of the last change to nodes, zones, weights or target
    /// placements. The progress of a move and an automatic rebalance do not change it.
    #[must_use]
    pub const fn layout(&self) -> Epoch {
        self.layout
    }

    /// Returns the cluster settings.
    #[must_use]
    pub const fn settings(&self) -> &Settings {
        &self.settings
    }

    fn next_epoch(&self) -> Epoch {
        self.epoch.next()
    }
}

/// Counts the replicas of `among` whose current incarnation has attested to applying `since`.
fn count<'a>(
    witnesses: &[Attestation],
    among: impl Iterator<Item = &'a Replica>,
    since: Epoch,
) -> usize {
    let attests = |replica: &&Replica| {
        witnesses
            .iter()
            .any(|one| one.incarnation == replica.incarnation && one.applied >= since)
    };
    among.filter(attests).count()
}

fn enough(counted: usize, needed: usize) -> Result<(), Refused> {
    if counted >= needed {
        return Ok(());
    }
    let number = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    Err(Refused::TooFewWitnesses {
        counted: number(counted),
        needed: number(needed),
    })
}

/// Returns N − W + 1 for majority quorums. Any set of this size intersects every write quorum.
///
/// The value also equals N − R + 1: once that many replicas have applied an epoch, the others
/// cannot form a read quorum.
const fn meets_quorum(count: usize) -> usize {
    count + 1 - majority(count)
}

fn distinct<T: Ord + Copy>(items: &[T]) -> bool {
    items.iter().copied().collect::<BTreeSet<_>>().len() == items.len()
}

/// Whether a node is a regular member.
const fn stays(state: NodeState) -> bool {
    matches!(state, NodeState::Joined)
}
