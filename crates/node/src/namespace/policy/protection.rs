//! The rules of the policy `protected`, and the policy changes that put data at risk.

use ringwood_lsm::Durability;

use super::fields::Policy;
use super::values::DefaultLevel;
use crate::error::NodeError;

/// A policy change that deletes keys, or that acknowledges writes with fewer durable copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Weakening {
    /// Eviction starts, gets a lower quota, or extends to the keys without a TTL.
    Eviction,
    /// The default TTL is set or shortened.
    Expiry,
    /// Writes are no longer synced.
    Durability,
    /// The default write level is lowered.
    WriteLevel,
    /// Hints start to count towards the write quorum.
    Sloppy,
    /// Past versions are kept for a shorter time, or no longer.
    Versions,
}

impl Weakening {
    /// Completes the sentence "the namespace is".
    #[must_use]
    pub const fn action(self) -> &'static str {
        match self {
            Self::Eviction => "set to evict more keys",
            Self::Expiry => "set to expire new keys sooner",
            Self::Durability => "set to acknowledge writes before they are synced",
            Self::WriteLevel => "set to acknowledge writes on fewer replicas",
            Self::Sloppy => "set to count hints towards its write quorum",
            Self::Versions => "set to delete past versions sooner",
        }
    }

    /// Joins the actions of several weakenings.
    #[must_use]
    pub fn describe(all: &[Self]) -> String {
        Vec::from_iter(all.iter().map(|one| one.action())).join(", and ")
    }
}

impl Policy {
    /// Returns the ways in which `new` is weaker than this policy.
    #[must_use]
    pub fn weakenings(&self, new: &Self) -> Vec<Weakening> {
        let shrinks =
            |old: Option<u64>, new: Option<u64>| new.unwrap_or(u64::MAX) < old.unwrap_or(u64::MAX);
        let evicts_all = |policy: &Self| policy.cache_bytes().is_some() && !policy.evict_volatile;
        let evicts_more = shrinks(self.cache_bytes(), new.cache_bytes())
            || (evicts_all(new) && !evicts_all(self));
        let is_synced = |policy: &Self| policy.durability == Durability::Synced;
        let level = |policy: &Self| match policy.write_consistency {
            Some(DefaultLevel::One) => 0,
            Some(DefaultLevel::Quorum) | None => 1,
            Some(DefaultLevel::EachQuorum) => 2,
            Some(DefaultLevel::All) => 3,
        };
        let found = [
            evicts_more.then_some(Weakening::Eviction),
            shrinks(self.default_ttl, new.default_ttl).then_some(Weakening::Expiry),
            (is_synced(self) && !is_synced(new)).then_some(Weakening::Durability),
            (level(new) < level(self) && !new.is_strong()).then_some(Weakening::WriteLevel),
            (new.sloppy && !self.sloppy).then_some(Weakening::Sloppy),
            (new.keep_versions_seconds < self.keep_versions_seconds).then_some(Weakening::Versions),
        ];
        found.into_iter().flatten().collect()
    }

    /// Checks that the namespace `name` is not protected. `action` completes the sentence "it cannot be".
    ///
    /// # Errors
    /// [`NodeError::ProtectedNamespace`].
    pub fn check_unprotected(&self, name: &str, action: &'static str) -> Result<(), NodeError> {
        if self.protected {
            let name = name.to_owned();
            return Err(NodeError::ProtectedNamespace { name, action });
        }
        Ok(())
    }

    /// Refuses to weaken a protected policy, even in the change that lifts the protection.
    pub(crate) fn check_protection(&self, name: &str, new: &Self) -> Result<(), NodeError> {
        let weakenings = self.weakenings(new);
        weakenings
            .iter()
            .try_for_each(|one| self.check_unprotected(name, one.action()))
    }
}
