//! Detects an upgrade that is blocked or held, and a hold that came too late.

use ringwood_api::json::Finding;
use ringwood_control::topology::Release;

use super::Facts;

/// Returns the findings about upgrades.
pub(super) fn detect(now: &Facts<'_>) -> impl Iterator<Item = Finding> {
    blocked(now).into_iter().chain(held(now))
}

/// Returns the finding for a node whose configuration asks for a hold after the upgrade has taken effect.
pub(super) fn late_hold() -> Finding {
    Finding {
        message: format!(
            "The upgrade hold came too late: the data already has the formats of release {}, so \
             only a backup leads back to an earlier release.",
            Release::NEWEST.version
        ),
        action: "Run `ringwood cluster upgrade finish` to confirm the upgrade. The setting \
            cluster.hold_upgrade can stay, and holds the next one."
            .to_owned(),
        ..Finding::of_kind("upgrade_hold_late")
    }
}

fn blocked(now: &Facts<'_>) -> Option<Finding> {
    let names = &now.cluster.upgrade_blocked_by;
    let action = if now.cluster.upgrade_held {
        "Upgrade, restart or remove them before you finish the upgrade."
    } else {
        "Upgrade, restart or remove them. The features then switch on automatically, which ends the \
         option of rolling back. To keep it, first run `ringwood cluster upgrade hold`."
    };
    // Without a majority, the members that do not respond may be healthy and upgraded.
    (!names.is_empty() && now.reaches_majority()).then(|| Finding {
        message: format!(
            "The features of this release are off, because these members run an earlier release \
             or do not respond: {}.",
            names.join(", ")
        ),
        action: action.to_owned(),
        ..Finding::of_kind("upgrade_blocked")
    })
}

fn held(now: &Facts<'_>) -> Option<Finding> {
    let protocol = now.cluster.peer_protocol;
    now.cluster.upgrade_held.then(|| Finding {
        message: format!(
            "Upgrades are held at peer protocol {protocol}, so the features of later protocols stay \
             off. The hold keeps the way back to release {}, but not to an earlier one. The upgrade \
             guide lists its other limits.",
            Release::of(protocol).version
        ),
        action: "Once every node runs the new release and you no longer need to roll back, run \
            `ringwood cluster upgrade finish`."
            .to_owned(),
        ..Finding::of_kind("upgrade_held")
    })
}
