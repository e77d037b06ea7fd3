//! Detects conditions that need an operator, and gives the next action for each.
//!
//! This file covers the node itself, `cluster` its peers and partitions, and `backups` the backup
//! jobs.

mod audit;
mod backups;
mod cluster;
mod encryption;
mod faults;
mod intents;
mod placement;
mod regions;
mod shards;
mod tls;

use std::time::Duration;

use ringwood_api::json::NodeState;
use ringwood_cli_core::ui::human;

use super::reading::Reading;

/// Clock offsets up to this are not reported. Frequent restarts can advance a store's time as much.
const CLOCK_OFF_MS: u64 = 60_000;

/// A condition that needs an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Warning {
    /// Whether the condition causes requests to be rejected.
    pub(super) severe: bool,
    /// A description of the condition.
    pub(super) message: String,
    /// The recommended action.
    pub(super) action: String,
}

/// Returns all warnings, the most severe first. A warning based on a counter appears only while the
/// counter increases.
pub(super) fn detect(now: &Reading, before: Option<&Reading>) -> Vec<Warning> {
    let clocks = [
        clock_ahead(now),
        clock_jumped(now),
        clock_set_back(now),
        clock_behind(now),
    ];
    let has_clock_warning = clocks.iter().any(Option::is_some);
    let states = [failed(now), full(now), damaged(now), long_gap(now)];
    let mut warnings: Vec<_> = states.into_iter().chain(clocks).flatten().collect();
    warnings.extend(nearly_full(now));
    warnings.extend(faults::detect(now, has_clock_warning));
    warnings.extend(tls::detect(now));
    warnings.extend(audit::detect(now, before));
    warnings.extend(regions::detect(&now.cluster.summary.regions));
    let unspread = now.integer("ringwood_region_unspread_shards");
    warnings.extend(regions::unspread(unspread));
    warnings.extend(cluster::detect(now));
    warnings.extend(shards::damaged(now.damaged_shards()));
    warnings.extend(shards::detect(&now.cluster.summary.shards));
    warnings.extend(faults::blocked(&now.cluster.summary.blocked));
    warnings.extend(intents::detect(now));
    warnings.extend(placement::detect(now));
    warnings.extend(now.backups.iter().flat_map(backups::detect));
    if let Some(state) = &now.node.encryption {
        warnings.extend(encryption::detect(state, now.backups.as_ref()));
    }
    if let Some(before) = before.filter(|before| before.node.started_at == now.node.started_at) {
        warnings.extend(counter_increases(now, before));
    }
    warnings.sort_by_key(|warning| !warning.severe);
    warnings
}

/// Returns the store's disk usage, in bytes.
pub(super) fn disk_used(now: &Reading) -> u64 {
    let tables: u64 = now.levels().iter().map(|(_, bytes)| bytes).sum();
    tables
        + now.of_data("ringwood_value_log_garbage_bytes")
        + now.integer("ringwood_log_disk_bytes")
}

fn failed(now: &Reading) -> Option<Warning> {
    let why = now
        .node
        .failure
        .as_deref()
        .unwrap_or("no reason was reported");
    (now.node.state == NodeState::Failed).then(|| Warning {
        severe: true,
        message: format!("The store failed with a disk error: {why}."),
        action: "Check the disk (`dmesg`) and the server's log. Save the remaining data with \
            `ringwood export` if the data directory was removed, or move the directory back if it \
            was moved. Then restart the server, once the disk works."
            .to_owned(),
    })
}

fn full(now: &Reading) -> Option<Warning> {
    let free = now.integer("ringwood_disk_available_bytes");
    (now.node.state == NodeState::DiskFull).then(|| Warning {
        severe: true,
        message: format!("The disk is full: {} free.", human::bytes(free)),
        action: "Delete keys or free disk space in another way. Puts then resume automatically."
            .to_owned(),
    })
}

fn damaged(now: &Reading) -> Option<Warning> {
    let tables = now.integer("ringwood_damaged_tables");
    let read = now.errors().get("CORRUPT_DATA").copied().unwrap_or(0.0);
    // A server that heals names each file among its faults, and failed requests do not outlast them.
    let is_reported = now.integer("ringwood_damage_recent") > 0;
    (!is_reported && (tables > 0 || read > 0.0)).then(|| Warning {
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
    })
}

/// Peers accept versions dated up to 500 ms in the future.
fn clock_ahead(now: &Reading) -> Option<Warning> {
    let lead = now.integer("ringwood_cluster_clock_ahead_milliseconds");
    (lead > 500).then(|| Warning {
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
    })
}

/// Reports a long gap before the start, which the store accepted as real elapsed time. The warning
/// lasts a week, long enough for an operator to see it.
fn long_gap(now: &Reading) -> Option<Warning> {
    let silence = now.integer("ringwood_clock_silence_milliseconds");
    let is_new = now.unix_ms.saturating_sub(now.node.started_at) < 7 * 86_400_000;
    (silence > 0 && is_new).then(|| Warning {
        severe: false,
        message: format!(
            "According to this machine's clock, nothing had been written for {} when the server \
             started. The store accepted that time and expires keys accordingly.",
            human::duration(Duration::from_millis(silence))
        ),
        action: format!(
            "If the clock was wrong, stop the server, correct the clock, and run `ringwood \
             reset-clock {}`.",
            now.node.data_dir.display()
        ),
    })
}

/// Reports a forward jump of the clock that the store is ignoring.
fn clock_jumped(now: &Reading) -> Option<Warning> {
    let ahead_ms = now.integer("ringwood_clock_held_back_milliseconds");
    (ahead_ms > 0).then(|| Warning {
        severe: false,
        message: format!(
            "This machine's clock jumped ahead by {}. The store ignores the jump and expires no \
             keys because of it.",
            human::duration(Duration::from_millis(ahead_ms))
        ),
        action: "Correct the clock. If the new time is correct, restart the server to accept it."
            .to_owned(),
    })
}

fn clock_set_back(now: &Reading) -> Option<Warning> {
    let behind_ms = now.integer("ringwood_clock_behind_milliseconds");
    (behind_ms > CLOCK_OFF_MS).then(|| Warning {
        severe: false,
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
    })
}

fn clock_behind(now: &Reading) -> Option<Warning> {
    let behind_ms = now.integer("ringwood_cluster_clock_behind_milliseconds");
    (behind_ms > CLOCK_OFF_MS).then(|| Warning {
        severe: false,
        message: format!(
            "This node's clock is {} behind most peers, so it keeps keys that have expired on \
             other nodes.",
            human::duration(Duration::from_millis(behind_ms))
        ),
        action: "Correct this machine's clock and keep it synchronized with NTP.".to_owned(),
    })
}

/// Warns well before puts are rejected. A compaction writes its output before it deletes its input,
/// so the store reserves an eighth of its usable space, up to 4 GiB.
fn nearly_full(now: &Reading) -> Option<Warning> {
    let free = *now.metrics.get("ringwood_disk_available_bytes")?;
    let free = human::round(free);
    let used = disk_used(now);
    let kept_free = (used.saturating_add(free) / 8).min(4 << 30);
    let wanted = (used / 10).max(2 * kept_free);
    (now.node.state == NodeState::Ready && free < wanted).then(|| Warning {
        severe: false,
        message: format!("The disk is nearly full: {} free.", human::bytes(free)),
        action: format!(
            "Keep at least {} free. Compactions need temporary space, and puts are rejected \
             without it.",
            human::bytes(wanted)
        ),
    })
}

/// Returns warnings for the counters that increased between two readings.
fn counter_increases(now: &Reading, before: &Reading) -> Vec<Warning> {
    let more = |name| human::round(now.value(name) - before.value(name));
    let old = before.errors();
    let new_error = |code: &str| {
        let count = now.errors().get(code).copied().unwrap_or(0.0);
        human::round(count - old.get(code).copied().unwrap_or(0.0))
    };
    let all: [(u64, &str, &str); 9] = [
        (
            new_error("INSUFFICIENT_REPLICAS") + new_error("CLUSTER_UNDECIDED"),
            "requests failed because too few nodes responded.",
            "Check that the other nodes are running and that this node can reach them.",
        ),
        (
            new_error("REGION_LAGGING"),
            "writes were rejected because another region lags by more than max_lag_seconds.",
            "Restore the link to that region, or raise the limit with `ringwood cluster settings \
             --max-lag-seconds`.",
        ),
        (
            more("ringwood_write_stalls_total"),
            "writes were stalled because flushes and compactions cannot keep up.",
            "Reduce the write rate, raise storage.background_threads or storage.background_rate, \
             or use a faster disk.",
        ),
        (
            more("ringwood_job_failures_total"),
            "background jobs failed and will be retried.",
            "See the server's log for the cause.",
        ),
        (
            new_error("OVERLOADED"),
            "requests were rejected: too many were in flight, or clients did not read their \
             responses.",
            "Reduce client concurrency, or raise limits.requests and limits.answer_bytes.",
        ),
        (
            new_error("DEADLINE_EXCEEDED"),
            "requests took longer than limits.request_timeout.",
            "Check whether the disk is slow or busy.",
        ),
        (
            new_error("INTERNAL"),
            "requests failed with an internal error.",
            "See the server's log, and please report the bug.",
        ),
        (
            more("ringwood_http_connections_refused_total"),
            "connections were rejected at the connection limit.",
            "Make clients reuse their connections, or raise limits.connections and `ulimit -n`.",
        ),
        (
            more("ringwood_requests_limited_total") + more("ringwood_puts_over_quota_total"),
            "requests were rejected by a namespace's rate limit or quota.",
            "`ringwood namespace list` shows the limits, and `ringwood namespace set` changes \
             them.",
        ),
    ];
    all.into_iter()
        .filter(|(count, ..)| *count > 0)
        .map(|(count, message, action)| Warning {
            severe: false,
            message: format!("{} {message}", human::count(count)),
            action: action.to_owned(),
        })
        .collect()
}
