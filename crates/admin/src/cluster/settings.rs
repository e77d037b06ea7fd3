//! Converts the cluster-wide settings between their API form and their stored form.
//!
//! The API gives durations in seconds. The topology stores milliseconds.

use std::time::Duration;

use ringwood_api::error::Code;
use ringwood_api::json::{Seconds, SettingsBody, SettingsReply};
use ringwood_control::topology::{Command, Settings, Topology, TrashStep};
use ringwood_service::{Result, ServiceError};

use super::regions;

const TRASH_PERIOD_MS_MAX: u64 = 365 * 24 * 3_600_000;

pub(crate) fn describe(topology: &Topology) -> SettingsReply {
    let settings = topology.settings();
    let seconds = |millis| Seconds(Duration::from_millis(millis));
    SettingsReply {
        replicas: settings.replicas,
        gossip_interval: seconds(settings.gossip_interval_ms),
        suspicion_threshold: seconds(settings.suspicion_threshold_ms),
        down_threshold: seconds(settings.down_threshold_ms),
        permanent_failure_threshold: seconds(settings.permanent_failure_threshold_ms),
        hint_ttl: seconds(settings.hint_ttl_ms),
        max_hints_per_node: settings.hint_bytes_max,
        streaming_throughput: settings.streaming_throughput,
        failures_at_once: settings.failures_at_once_max,
        auto_rebalance: topology.auto_rebalance().is_on(),
        region_replicas: regions::replicas(topology.regions()),
        max_lag_seconds: topology.regions().max_lag_seconds(),
        trash_period: seconds(topology.trash().period_ms),
    }
}

/// Returns the commands that make `changes`.
///
/// # Errors
/// `SETTINGS_INVALID` if `replicas` and `region_replicas` would both change, or from [`with_changes`].
pub(super) fn commands(topology: &Topology, changes: &SettingsBody) -> Result<Vec<Command>> {
    let before = *topology.settings();
    let after = with_changes(before, changes)?;
    let mut commands = vec![Command::SetSettings { before, after }];
    commands.extend(
        changes
            .auto_rebalance
            .map(|enabled| Command::SetAutoRebalance { enabled }),
    );
    commands.extend(
        changes
            .max_lag_seconds
            .map(|seconds| Command::SetMaxLag { seconds }),
    );
    if let Some(replicas) = changes
        .region_replicas
        .clone()
        .filter(|all| !all.is_empty())
    {
        if after.replicas != before.replicas {
            let detail = "`replicas` is the sum of `region_replicas`; change only one of them";
            return Err(ServiceError::new(Code::SettingsInvalid, detail));
        }
        let replicas = replicas.into_iter().collect();
        commands.push(Command::SetRegionReplicas { replicas });
    }
    let period_ms = millis(changes.trash_period, 0)?;
    if period_ms > TRASH_PERIOD_MS_MAX {
        let detail = "trash_period must be at most 365 days";
        return Err(ServiceError::new(Code::SettingsInvalid, detail));
    }
    if changes.trash_period.is_some() {
        let step = TrashStep::SetPeriod { period_ms };
        commands.push(Command::Trash { step });
    }
    Ok(commands)
}

/// Returns `before` with `changes` applied.
///
/// # Errors
/// `SETTINGS_INVALID` if a duration is invalid or the failure detector's thresholds contradict
/// each other. The topology validates the other settings.
fn with_changes(before: Settings, changes: &SettingsBody) -> Result<Settings> {
    let after = Settings {
        replicas: changes.replicas.unwrap_or(before.replicas),
        gossip_interval_ms: millis(changes.gossip_interval, before.gossip_interval_ms)?,
        suspicion_threshold_ms: millis(changes.suspicion_threshold, before.suspicion_threshold_ms)?,
        down_threshold_ms: millis(changes.down_threshold, before.down_threshold_ms)?,
        permanent_failure_threshold_ms: millis(
            changes.permanent_failure_threshold,
            before.permanent_failure_threshold_ms,
        )?,
        hint_ttl_ms: millis(changes.hint_ttl, before.hint_ttl_ms)?,
        hint_bytes_max: changes.max_hints_per_node.unwrap_or(before.hint_bytes_max),
        streaming_throughput: changes
            .streaming_throughput
            .unwrap_or(before.streaming_throughput),
        failures_at_once_max: changes
            .failures_at_once
            .unwrap_or(before.failures_at_once_max),
    };
    match after.tuning().checked() {
        Ok(_) => Ok(after),
        Err(why) => Err(ServiceError::new(Code::SettingsInvalid, why.to_string())),
    }
}

fn millis(seconds: Option<f64>, before: u64) -> Result<u64> {
    let Some(seconds) = seconds else {
        return Ok(before);
    };
    let time = Duration::try_from_secs_f64(seconds).ok();
    let millis = time.and_then(|time| u64::try_from(time.as_millis()).ok());
    millis.ok_or_else(|| {
        let detail = format!("{seconds} is not a valid duration; give seconds, such as 0.5");
        ServiceError::new(Code::SettingsInvalid, detail)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_given_in_seconds_and_validated_together() {
        let changes = SettingsBody {
            gossip_interval: Some(0.25),
            replicas: Some(5),
            ..SettingsBody::default()
        };
        let after = with_changes(Settings::default(), &changes).unwrap();
        assert_eq!((after.gossip_interval_ms, after.replicas), (250, 5));
        assert_eq!(
            after.down_threshold_ms,
            Settings::default().down_threshold_ms
        );
        for (bad, why) in [
            (f64::NAN, "not a valid duration"),
            (-1.0, "not a valid duration"),
            (1e300, "not a valid duration"),
            (4.0, "down_threshold must be longer"),
        ] {
            let changes = SettingsBody {
                down_threshold: Some(bad),
                ..SettingsBody::default()
            };
            let refused = with_changes(Settings::default(), &changes).unwrap_err();
            assert_eq!(refused.code(), Code::SettingsInvalid);
            assert!(
                refused.detail().contains(why),
                "{bad}: {}",
                refused.detail()
            );
        }
    }
}
