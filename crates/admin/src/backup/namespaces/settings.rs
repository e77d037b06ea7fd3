//! Compares the cluster settings and the policies of a backup with the current ones, and applies the settings.
//!
//! A backup may come from a small test cluster. Without the operator's consent, a restore therefore lowers
//! no number among the cluster settings, and lets no existing namespace acknowledge writes sooner.
//!
//! A restore that only fills an empty namespace keeps the TTL and the limits that an operator has set for it.
//! An overwrite takes them from the backup, unless the namespace is protected, because it may have to undo
//! a wrong one.

use ringwood_api::json::SettingsBody;
use ringwood_backup::ledger::{Restore, RestoreTarget, RestoredSettings};
use ringwood_control::topology::NodeRole;
use ringwood_node::{Namespace, Policy, UNLIMITED_RATE, Weakening};
use ringwood_service::Result;
use ringwood_service::admin::ClusterSnapshot;
use ringwood_service::backup::{LedgerRegister, job_context};
use ringwood_service::internals::{Guard, Risk};
use serde_json::{Map, Value, json};

use super::RestoredNamespaces;
use crate::cluster::{ClusterControl, LatestPlan, settings};

/// The limit on each list of differences, which the ledger stores with every job.
const LISTED_MAX: usize = 100;
const NEEDS_CONSENT: &str = "needs `--lower-settings`";
const PROTECTED: &str = "its protection forbids";
/// The policy fields that an empty namespace keeps if it has set the first of a group. A quota stays together
/// with its eviction, so that a mix of two policies evicts no keys.
const KEPT_IF_SET: &[&[&str]] = &[
    &["default_ttl"],
    &["bytes_max", "evict", "evict_volatile"],
    &["value_len_max"],
    &["requests_per_second"],
    &["read_consistency"],
    &["keep_changes_seconds"],
];

/// A cluster setting or a policy field that has another value in the backup.
struct Difference {
    name: String,
    current: Value,
    saved: Value,
    /// The reason why the setting keeps its current value.
    obstacle: Option<&'static str>,
}

impl RestoredNamespaces<'_> {
    /// Records the settings and policies that `restore` changes, and those that it keeps.
    pub(super) async fn plan_settings(
        &self,
        restore: &mut Restore,
        overwrites: bool,
    ) -> Result<()> {
        for one in self.differences(restore).await? {
            let has_fewer = one.name == "replicas" && one.saved.as_u64() < one.current.as_u64();
            if has_fewer && one.obstacle.is_none() {
                Guard::check(self.backend, Risk::FewerReplicas { restored: &[] })?;
            }
            list(&mut restore.settings, &one);
        }
        for target in &mut restore.targets {
            if let Some(existing) = self.existing(&target.name)? {
                self.plan_policy(target, &existing, &mut restore.settings, overwrites)?;
            }
        }
        let RestoredSettings { changed, kept, .. } = &mut *restore.settings;
        for lines in [changed, kept]
            .into_iter()
            .filter(|lines| lines.len() > LISTED_MAX)
        {
            let more = lines.split_off(LISTED_MAX).len();
            lines.push(format!("{more} more policy fields"));
        }
        Ok(())
    }

    /// Applies the cluster settings. It compares them again, because an operator may have raised one.
    pub(super) async fn apply_settings(
        &self,
        ledger: &LedgerRegister,
        restore: &Restore,
    ) -> Result<()> {
        let mut differences = self.differences(restore).await?;
        differences.retain(|one| one.obstacle.is_none());
        if differences.is_empty() {
            return Ok(());
        }
        let changes = differences.into_iter().map(|one| (one.name, one.saved));
        let changes: SettingsBody = serde_json::from_value(changes.collect())
            .map_err(|cause| self.unreadable("the cluster settings", &cause))?;
        let no_plan = LatestPlan::default();
        let restored = Vec::from_iter(restore.targets.iter().map(|one| one.name.clone()));
        let control = ClusterControl::new(self.backend, &no_plan, ledger).for_restore_of(&restored);
        control.update_settings(&job_context(), &changes).await?;
        Ok(())
    }

    async fn differences(&self, restore: &Restore) -> Result<Vec<Difference>> {
        let is_wanted = restore.with_settings && self.backend.member().is_some();
        let Some(saved) = self.manifest.settings.clone().filter(|_| is_wanted) else {
            return Ok(Vec::new());
        };
        let mut saved: Map<String, Value> = serde_json::from_value(saved)
            .map_err(|cause| self.unreadable("the cluster settings", &cause))?;
        let topology = ClusterSnapshot::take(self.backend).await?.topology;
        if let Some(is_on) = self.manifest.auto_rebalance {
            saved.insert("auto_rebalance".to_owned(), is_on.into());
        }
        let nodes = topology
            .nodes()
            .filter(|node| node.state.is_active() && node.role() == NodeRole::Data);
        let nodes = nodes.count() as u64;
        let current = json!(settings::describe(&topology));
        saved.retain(|name, saved| *saved != current[name]);
        let differences = saved.into_iter().map(|(name, saved)| {
            let current = current[&name].clone();
            let obstacle = match name.as_str() {
                "replicas" if topology.regions().is_stretched() => {
                    Some("does not apply to several regions")
                }
                "replicas" if saved.as_u64() > Some(nodes) => Some("needs more nodes"),
                _ if saved.as_f64() < current.as_f64() && !restore.settings.may_lower => {
                    Some(NEEDS_CONSENT)
                }
                _ => None,
            };
            Difference {
                name,
                current,
                saved,
                obstacle,
            }
        });
        Ok(differences.collect())
    }

    fn plan_policy(
        &self,
        target: &mut RestoreTarget,
        existing: &Namespace,
        settings: &mut RestoredSettings,
        overwrites: bool,
    ) -> Result<()> {
        let mut saved = self.policy(target)?;
        let is_protected = existing.policy().protected;
        saved.protected |= is_protected;
        let current = json!(existing.policy());
        for weakening in existing.policy().weakenings(&saved) {
            let fields: &[&str] = match weakening {
                Weakening::Eviction | Weakening::Expiry if !is_protected => continue,
                Weakening::Eviction => &["bytes_max", "evict", "evict_volatile"],
                Weakening::Expiry => &["default_ttl"],
                Weakening::Durability => &["durability"],
                Weakening::WriteLevel => &["write_consistency"],
                Weakening::Sloppy => &["sloppy"],
                Weakening::Versions => &["keep_versions_seconds"],
            };
            if settings.may_lower {
                Guard::check(self.backend, Risk::Namespace(existing, weakening.action()))?;
            } else {
                for &field in fields {
                    target
                        .kept_policy
                        .insert(field.to_owned(), current[field].clone());
                }
            }
        }
        let weakened = target.kept_policy.clone();
        if !overwrites && !settings.may_lower {
            let set = KEPT_IF_SET.iter().filter(|one| !current[one[0]].is_null());
            for &field in set.copied().flatten() {
                (target.kept_policy).insert(field.to_owned(), current[field].clone());
            }
        }
        let saved = json!(saved);
        let obstacle = |field: &str| match is_protected && weakened.contains_key(field) {
            true => PROTECTED,
            false => NEEDS_CONSENT,
        };
        for field in Policy::FIELDS {
            if field.is_option() && current[field.name] != saved[field.name] {
                let difference = Difference {
                    name: format!("{} of namespace {}", field.name, target.name),
                    current: current[field.name].clone(),
                    saved: saved[field.name].clone(),
                    obstacle: target
                        .kept_policy
                        .get(field.name)
                        .map(|_| obstacle(field.name)),
                };
                list(settings, &difference);
            }
        }
        Ok(())
    }
}

fn list(settings: &mut RestoredSettings, difference: &Difference) {
    let name = &difference.name;
    let [current, saved] = [&difference.current, &difference.saved].map(|value| match value {
        Value::Null => "the default".to_owned(),
        Value::String(text) => text.clone(),
        rate if name == "streaming_throughput" && rate.as_u64() >= Some(UNLIMITED_RATE) => {
            "unlimited".to_owned()
        }
        other => other.to_string(),
    });
    match difference.obstacle {
        None => settings
            .changed
            .push(format!("{name} from {current} to {saved}")),
        Some(why) => settings.kept.push(format!(
            "{name} at {current}: the backup has {saved}, which {why}"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_without_a_limit_is_listed_in_words() {
        let difference = Difference {
            name: "streaming_throughput".to_owned(),
            current: json!(1000),
            saved: json!(UNLIMITED_RATE),
            obstacle: None,
        };
        let mut settings = RestoredSettings::default();
        list(&mut settings, &difference);
        assert_eq!(
            settings.changed,
            ["streaming_throughput from 1000 to unlimited"]
        );
    }
}
