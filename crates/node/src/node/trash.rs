//! Prepares the changes of the trash, and measures the trash.
//!
//! The *trash* keeps dropped and overwritten namespaces under hidden names for a period, so that an
//! operator can bring them back. Its rules are in `ringwood_control::topology`. A cluster keeps
//! the [`Trash`] in its topology. A standalone node keeps it in a local register, and passes it to
//! the cluster that it founds.

mod space;
mod swap;

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use arc_swap::ArcSwap;
use ringwood_control::topology::{
    Feature, GROUPS_MAX, Generation, Topology, Trash, TrashStep, is_hidden,
};
use ringwood_env::UnixMillis;
use ringwood_lsm::{Batch, Keyspace};
use ringwood_types::NamespaceId;
use ringwood_wire::Encoded;

use super::{Node, registers};
use crate::error::{NodeError, OpenError};
use crate::storage::MajorityTime;
use crate::storage::catalog::{self, DEFAULT_NAMESPACE};

pub use space::TrashSpace;
pub use swap::Swap;

/// This node's own state of the trash.
#[derive(Debug)]
pub(crate) struct LocalTrash {
    /// The local register. It changes under the lock of the local tokens, and a member ignores it.
    pub(crate) stored: ArcSwap<Trash>,
    /// The size of the entries on this node's disk, as last measured.
    bytes: AtomicU64,
    /// The bytes by which the disk's usage has grown recently. It is 0 while the trash is empty.
    recent_growth: AtomicU64,
}

impl LocalTrash {
    /// Records the period in the first batch of a new store.
    pub(super) fn initialize(
        system: &Keyspace,
        batch: &mut Batch,
        period: Duration,
    ) -> ringwood_lsm::Result<()> {
        if period.is_zero() {
            return Ok(());
        }
        let trash = Trash {
            period_ms: period.as_millis().try_into().unwrap_or(u64::MAX),
            ..Trash::default()
        };
        Self::put(system, batch, &trash)
    }

    pub(super) fn put(
        system: &Keyspace,
        batch: &mut Batch,
        trash: &Trash,
    ) -> ringwood_lsm::Result<()> {
        batch.put(
            system.id(),
            &registers::key_of(Trash::REGISTER),
            &trash.to_vec(),
        )
    }

    pub(super) fn load(system: &Keyspace) -> Result<Self, OpenError> {
        let key = registers::key_of(Trash::REGISTER);
        let stored = system.get(&key)?.map(|value| Trash::decode(&value));
        let stored = stored
            .transpose()
            .map_err(|_| OpenError::DamagedSystemRecord {
                record: key.escape_ascii().to_string(),
            })?;
        Ok(Self {
            stored: ArcSwap::from_pointee(stored.unwrap_or_default()),
            bytes: AtomicU64::new(0),
            recent_growth: AtomicU64::new(0),
        })
    }
}

impl Node {
    /// Returns whether the trash has a namespace that was dropped under `name`.
    #[must_use]
    pub fn has_dropped(&self, name: &str) -> bool {
        self.shared.catalog.has_dropped(name)
    }

    /// Returns whether this node stores a namespace that is in the trash.
    #[must_use]
    pub fn has_trash(&self) -> bool {
        self.shared.catalog.has_trash()
    }

    /// Returns the step that moves the namespace `name` of `topology` to the trash.
    ///
    /// # Errors
    /// [`NodeError::NoSuchNamespace`], [`NodeError::DefaultNamespace`] or
    /// [`NodeError::ProtectedNamespace`].
    pub fn drop_step(&self, topology: &Topology, name: &str) -> Result<TrashStep, NodeError> {
        if name == DEFAULT_NAMESPACE {
            return Err(NodeError::DefaultNamespace);
        }
        Ok(TrashStep::Drop {
            namespace: droppable(topology, name)?.ok_or_else(|| catalog::no_such(name))?,
            at: self.period_start(),
        })
    }

    /// Returns the step that takes the namespace `id` out of the trash, and gives it `name`. With
    /// `replaces`, a namespace that has this name goes to the trash.
    ///
    /// # Errors
    /// [`NodeError::NoSuchNamespace`], [`NodeError::ProtectedNamespace`], or the validation errors of
    /// [`NamespaceAdmin::create`](crate::NamespaceAdmin::create).
    pub fn undrop_step(
        &self,
        topology: &Topology,
        id: NamespaceId,
        name: &str,
        replaces: bool,
    ) -> Result<TrashStep, NodeError> {
        let trash = topology.trash();
        let found = trash.entry(id).zip(topology.namespaces().get(id));
        let (entry, dropped) = found.ok_or_else(|| catalog::no_such(&format!("number {id}")))?;
        let mut policy = catalog::policy_of(dropped)?;
        let replaced = replaces.then(|| droppable(topology, name));
        let replaced = replaced.transpose()?.flatten();
        if replaced.is_none() {
            let count_max = self.shared.limits.namespaces_max;
            self.shared.catalog.check_new(name, &policy, count_max)?;
        }
        if entry.name != name {
            // Only a former `default` is known to have a policy that suits this name.
            if name == DEFAULT_NAMESPACE {
                return Err(NodeError::DefaultNamespace);
            }
            policy.created_by = None;
            // Without a tenant, the name would select the Redis functions of an earlier namespace.
            policy
                .tenant
                .get_or_insert_with(|| self.shared.random.next_u64());
        }
        if policy.keep_versions_seconds.is_some() || policy.etcd_lift > 0 {
            policy.etcd_lift = etcd_lift(topology, id)?;
        }
        let has_feed = policy.is_strong() || policy.keep_changes_seconds.is_some();
        if has_feed {
            policy.undrops = policy.undrops.wrapping_add(1);
        }
        // The feeder's position belongs to the time before the drop.
        if matches!(policy.role, crate::StoredRole::Standby { .. }) {
            policy = policy.with_role(policy.role.clone());
        }
        Ok(TrashStep::Undrop {
            namespace: (id, dropped.revision),
            name: name.to_owned(),
            policy: catalog::encode(&policy),
            replaces: replaced,
            at: self.period_start(),
        })
    }

    /// Returns the step that is due on a standalone node. In a cluster, the leader proposes it.
    #[must_use]
    pub fn due_local_trash_step(&self) -> Option<TrashStep> {
        let reached = self.confirmed_time()?.reached;
        let strong = self.shared.catalog.standalone_shards();
        // While an upgrade is held, every step makes room for the shards of a new namespace.
        if !self.supports(Feature::KeptTrash)
            && strong
                .iter()
                .map(|one| usize::from(one.shards))
                .sum::<usize>()
                > GROUPS_MAX
        {
            return Some(TrashStep::Expire { reached });
        }
        self.shared.trash.stored.load().expiry(reached)
    }

    /// INVARIANT trash-1: returns the time of a majority, or `None` while no peer has reported its time.
    /// Its field `reached` includes no unconfirmed lead.
    pub(crate) fn confirmed_time(&self) -> Option<MajorityTime> {
        let time = self.majority_time();
        let reached = time.confirmed;
        (reached > 0).then_some(MajorityTime { reached, ..time })
    }

    pub(super) fn period_start(&self) -> Option<UnixMillis> {
        self.confirmed_time().map(|time| time.latest)
    }
}

/// Returns the lift that takes the revisions of the namespace `id` above all that etcd's clients have seen.
fn etcd_lift(topology: &Topology, id: NamespaceId) -> Result<u16, NodeError> {
    let groups = topology.groups();
    let generation = |id: NamespaceId| {
        groups
            .of(id)
            .map(|group| group.generation.get())
            .max()
            .unwrap_or(0)
    };
    let mut highest = groups.highest_generation().get();
    for one in topology.namespaces().iter() {
        let lift = catalog::policy_of(one).map_or(0, |policy| policy.etcd_lift);
        highest = highest.max(generation(one.id).saturating_add(lift));
    }
    let next = Generation::new(highest)
        .after(0)
        .ok_or(NodeError::UnsupportedPolicy {
            field: "mode",
            why: "all generations are used up, so the revisions cannot rise",
        })?;
    Ok(next.get() - generation(id))
}

/// Returns the id and the revision of a visible namespace, if it exists. Fails if it is protected.
fn droppable(topology: &Topology, name: &str) -> Result<Option<(NamespaceId, u64)>, NodeError> {
    let Some(known) = topology
        .namespaces()
        .named(name)
        .filter(|_| !is_hidden(name))
    else {
        return Ok(None);
    };
    catalog::policy_of(known)?.check_unprotected(name, "dropped")?;
    Ok(Some((known.id, known.revision)))
}
