//! Detects the conditions of the responding node: its disk, its store and its clock.

use std::time::Duration;

use ringwood_api::human;
use ringwood_api::json::{Finding, NodeState};

use super::Facts;

/// Clock offsets up to this are not reported. Frequent restarts can advance a store's time as much.
const CLOCK_OFF_MS: u64 = 60_000;

/// Returns the findings about the disk and the store.
pub(super) fn storage(now: &Facts<'_>) -> impl Iterator<Item = Finding> {
    let all = [
        failed(now),
        full(now),
        damaged(now),
        long_gap(now),
        nearly_full(now),
    ];
    all.into_iter().flatten()
}

/// Returns the findings about the clock.
pub(super) fn clock(now: &Facts<'_>) -> Vec<Finding> {
    let all = [
        clock_ahead(now),
        clock_jumped(now),
        clock_set_back(now),
        clock_behind(now),
    ];
    all.into_iter().flatten().collect()
}

fn failed(now: &Facts<'_>) -> Option<Finding> {
    let why = now
        .node
        .failure
        .as_deref()
        .unwrap_or("no reason was reported");
    (now.node.state == NodeState::Failed).then(|| Finding {
        severe: true,
        message: format!("The store failed with a disk error: {why}."),
        action: "Check the disk (`dmesg`) and the server's log. Save the remaining data with \
            `ringwood export` if the data directory was removed, or move the directory back if it \
            was moved. Then restart the server, once the disk works."
            .to_owned(),
        ..Finding::of_kind("store_failed")
    })
}

fn full(now: &Facts<'_>) -> Option<Finding> {
    let free = now.integer("ringwood_disk_available_bytes");
    (now.node.state == NodeState::DiskFull).then(|| Finding {
        severe: true,
        message: format!("The disk is full: {} free.", human::bytes(free)),
        action: "Delete keys or free disk space in another way. Puts then resume automatically."
            .to_owned(),
        ..Finding::of_kind("disk_full")
    })
}

fn damaged(now: &Facts<'_>) -> Option<Finding> {
    let tables = now.integer("ringwood_damaged_tables");
    let read = now.metrics.errors("CORRUPT_DATA");
    // A server that heals names each file among its faults.
    let is_reported = now.integer("ringwood_damage_recent") > 0;
    // The count of errors lasts until a restart, so it is used only for a server that cannot heal.
    let has_failed = read > 0.0 && now.metric("ringwood_damage_recent").is_none();
    (!is_reported && (tables > 0 || has_failed)).then(|| Finding {
        severe: true,
        message: format!(
            "Data on disk is corrupt. Files affected: {tables}. Requests affected: {}.",
            human::count(human::round(read))
        ),
        action: format!(
            "Run `ringwood verify {}` to list the corrupt files, then see \"Corruption\" in \
             docs/troubleshooting.md.",
            now.node.data_dir.display()
        ),
        ..Finding::of_kind("corruption")
    })
}

/// Peers accept versions dated up to 500 ms in the future.
fn clock_ahead(now: &Facts<'_>) -> Option<Finding> {
    let lead = now.millis("ringwood_cluster_clock_ahead_seconds");
    (lead > 500).then(|| Finding {
        severe: true,
        message: format!(
            "This node's time is {} ahead of most peers, so other replicas assign the versions of \
             its writes.",
            human::duration(Duration::from_millis(lead))
        ),
        action: format!(
            "Correct this machine's clock, stop the node, and run `ringwood reset-clock {}`.",
            now.node.data_dir.display()
        ),
        ..Finding::of_kind("clock")
    })
}

/// Reports an unconfirmed downtime of more than 30 days. A shorter one is common, and rarely wrong.
fn long_gap(now: &Facts<'_>) -> Option<Finding> {
    let gap = Duration::from_secs(now.integer("ringwood_clock_unconfirmed_seconds"));
    (gap > Duration::from_hours(30 * 24)).then(|| Finding {
        message: format!(
            "According to this machine's clock, nothing had been written for {} when the server \
             started. Keys that have expired meanwhile are hidden, and are deleted after 24 hours \
             of running time.",
            human::duration(gap)
        ),
        action: "If the clock is wrong, correct it before then, and the keys return.".to_owned(),
        ..Finding::of_kind("clock")
    })
}

/// Reports a forward jump of the clock that the store is ignoring.
fn clock_jumped(now: &Facts<'_>) -> Option<Finding> {
    let ahead_ms = now.millis("ringwood_clock_held_back_seconds");
    (ahead_ms > 0).then(|| Finding {
        message: format!(
            "This machine's clock jumped ahead by {}. The store ignores the jump and expires no \
             keys because of it.",
            human::duration(Duration::from_millis(ahead_ms))
        ),
        action: "Correct the clock. If the new time is correct, restart the server to accept it."
            .to_owned(),
        ..Finding::of_kind("clock")
    })
}

fn clock_set_back(now: &Facts<'_>) -> Option<Finding> {
    let behind_ms = now.millis("ringwood_clock_behind_seconds");
    (behind_ms > CLOCK_OFF_MS).then(|| Finding {
        message: format!(
            "This machine's clock is {} behind the store's time. No keys expire until the clock \
             catches up.",
            human::duration(Duration::from_millis(behind_ms))
        ),
        action: format!(
            "Correct the clock. If it is correct and was wrong earlier, stop the server and run \
             `ringwood reset-clock {}`.",
            now.node.data_dir.display()
        ),
        ..Finding::of_kind("clock")
    })
}

fn clock_behind(now: &Facts<'_>) -> Option<Finding> {
    let behind_ms = now.millis("ringwood_cluster_clock_behind_seconds");
    (behind_ms > CLOCK_OFF_MS).then(|| Finding {
        message: format!(
            "This node's clock is {} behind most peers, so it relies on their time for \
             expiry. Without them, it serves expired keys after a restart.",
            human::duration(Duration::from_millis(behind_ms))
        ),
        action: "Correct this machine's clock and keep it synchronized with NTP.".to_owned(),
        ..Finding::of_kind("clock")
    })
}

/// Warns well before puts are rejected. A compaction writes its output before it deletes its input,
/// so the store reserves an eighth of its usable space, up to 4 GiB.
pub(super) fn nearly_full(now: &Facts<'_>) -> Option<Finding> {
    let free = now.metric("ringwood_disk_available_bytes")?;
    let free = human::round(free);
    let used = now.metrics.disk_used();
    let kept_free = (used.saturating_add(free) / 8).min(4 << 30);
    let wanted = (used / 10).max(2 * kept_free);
    (now.node.state == NodeState::Ready && free < wanted).then(|| Finding {
        message: format!("The disk is nearly full: {} free.", human::bytes(free)),
        action: format!(
            "Keep at least {} free. Compactions need temporary space, and puts are rejected \
             without it.",
            human::bytes(wanted)
        ),
        ..Finding::of_kind("disk_low")
    })
}
