//! What needs attention, and what to do about it.

use std::time::Duration;

use crate::ui::human;

use super::reading::{Reading, State};

/// Clocks that are off by less are nobody's concern: a store's time is ahead by as much after many restarts.
const CLOCK_OFF_MS: u64 = 60_000;

/// Something that a person should look after.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Notice {
    /// Whether something is refused because of it.
    pub(super) grave: bool,
    /// What happened.
    pub(super) what: String,
    /// What to do.
    pub(super) todo: String,
}

/// Everything, the gravest first. What only counts up is told as long as it does.
pub(super) fn notices(now: &Reading, before: Option<&Reading>) -> Vec<Notice> {
    let states = [
        failed(now),
        full(now),
        damaged(now),
        waiting(now),
        leaderless(now),
        ahead(now),
        stuck(now),
        troubled(now),
        disputed(now),
        down(now),
        unused(now),
        silent(now),
        leapt(now),
        set_back(now),
        behind(now),
        nearly_full(now),
    ];
    let mut notices: Vec<_> = states.into_iter().flatten().collect();
    if let Some(before) = before.filter(|before| before.node.started_at == now.node.started_at) {
        notices.extend(happenings(now, before));
    }
    notices
}

/// Bytes that the store takes on its disk.
pub(super) fn disk_used(now: &Reading) -> u64 {
    let tables: u64 = now.levels().iter().map(|(_, bytes)| bytes).sum();
    tables + now.of_data("ringwood_value_log_garbage_bytes") + now.whole("ringwood_log_disk_bytes")
}

fn failed(now: &Reading) -> Option<Notice> {
    let why = now.node.failure.as_deref().unwrap_or("it does not say why");
    (now.node.state == State::Failed).then(|| Notice {
        grave: true,
        what: format!("The disk failed the store: {why}."),
        todo: match why.contains("removed or replaced") {
            true => "Save what is left before you stop the server: `ringwood export`. If the directory was only moved, \
                 put it back and restart the server."
                .to_owned(),
            false => "Look at the disk (`dmesg`) and the server's log. Once the disk is sound, restart the \
                 server: it recovers from what the disk really holds."
                .to_owned(),
        },
    })
}

fn full(now: &Reading) -> Option<Notice> {
    let free = now.whole("ringwood_disk_available_bytes");
    (now.node.state == State::DiskFull).then(|| Notice {
        grave: true,
        what: format!("The disk is full: {} are free.", human::bytes(free)),
        todo:
            "Delete keys, or make room on the disk in another way. Puts go on by themselves then."
                .to_owned(),
    })
}

fn damaged(now: &Reading) -> Option<Notice> {
    let tables = now.whole("ringwood_damaged_tables");
    let read = now.errors().get("CORRUPT_DATA").copied().unwrap_or(0.0);
    (tables > 0 || read > 0.0).then(|| Notice {
        grave: true,
        what: format!(
            "Data on the disk is damaged: found in {tables} files, met by {} requests.",
            human::count(human::whole(read))
        ),
        todo: format!(
            "`ringwood verify {}` names every damaged file; then see \"Corruption\" in \
             docs/operations.md.",
            now.node.data_dir
        ),
    })
}

fn waiting(now: &Reading) -> Option<Notice> {
    let awaits = now.cluster.awaits.as_ref()?;
    Some(Notice {
        grave: true,
        what: format!("This node waits: {awaits}."),
        todo: "It passes once the other nodes are up, and have found each other. If some are lost, or were copied too, see \
               \"Moving a node to another disk\" in docs/cluster.md."
            .to_owned(),
    })
}

fn leaderless(now: &Reading) -> Option<Notice> {
    let cluster = &now.cluster;
    (cluster.cluster.is_some() && cluster.leader.is_none()).then(|| Notice {
        grave: true,
        what: "This node hears of nobody who orders the cluster's changes: nodes, moves and namespaces stay as they are."
            .to_owned(),
        todo: "Nodes that served go on, as far as replicas answer. It passes once most of the nodes reach each other; the log says \
               why they do not. Where most are lost with their disks, or were put back from copies, see \"When too much is lost\" in \
               docs/cluster.md."
            .to_owned(),
    })
}

/// Others take versions that are half a second ahead.
fn ahead(now: &Reading) -> Option<Notice> {
    let lead = now.whole("ringwood_cluster_clock_ahead_milliseconds");
    (lead > 500).then(|| Notice {
        grave: true,
        what: format!(
            "This node's time is {} ahead of most others': it gives writes no versions, others do.",
            human::span(Duration::from_millis(lead))
        ),
        todo: format!(
            "Set this machine's clock right. Then stop the node: `ringwood reset-clock {}` takes its time back.",
            now.node.data_dir
        ),
    })
}

/// What the clock said at the start was believed. Told for a week: then somebody has seen it.
fn silent(now: &Reading) -> Option<Notice> {
    let silence = now.whole("ringwood_clock_silence_milliseconds");
    let is_new = now.unix_ms.saturating_sub(now.node.started_at) < 7 * 86_400_000;
    (silence > 0 && is_new).then(|| Notice {
        grave: false,
        what: format!(
            "By this machine's clock, nothing had been written for {} when the server started. It is believed: what it says is \
             past expires.",
            human::span(Duration::from_millis(silence))
        ),
        todo: format!(
            "If the clock was wrong, stop the server, set it right, and `ringwood reset-clock {}` takes the store's time back.",
            now.node.data_dir
        ),
    })
}

/// The store does not follow a clock that leaps.
fn leapt(now: &Reading) -> Option<Notice> {
    let ahead = now.whole("ringwood_clock_held_back_milliseconds");
    (ahead > 0).then(|| Notice {
        grave: false,
        what: format!(
            "This machine's clock leapt ahead by {}, and is not followed: nothing expires by it.",
            human::span(Duration::from_millis(ahead))
        ),
        todo: "Set the clock right. If it is right now, restart the server, and it is believed."
            .to_owned(),
    })
}

fn set_back(now: &Reading) -> Option<Notice> {
    let behind = now.whole("ringwood_clock_behind_milliseconds");
    (behind > CLOCK_OFF_MS).then(|| Notice {
        grave: false,
        what: format!(
            "This machine's clock is {} behind the store's time, which stands still until then: nothing expires.",
            human::span(Duration::from_millis(behind))
        ),
        todo: format!(
            "Set the clock right. If it is right, it was wrong before: stop the server, and `ringwood reset-clock {}` takes \
             the store's time back.",
            now.node.data_dir
        ),
    })
}

fn behind(now: &Reading) -> Option<Notice> {
    let behind = now.whole("ringwood_cluster_clock_behind_milliseconds");
    (behind > CLOCK_OFF_MS).then(|| Notice {
        grave: false,
        what: format!(
            "This node's clock is {} behind most others': what has expired with them is still here.",
            human::span(Duration::from_millis(behind))
        ),
        todo: "Set this machine's clock right, and see that something keeps it so (NTP).".to_owned(),
    })
}

fn stuck(now: &Reading) -> Option<Notice> {
    let stuck = now.cluster.partitions_stuck;
    (stuck > 0).then(|| Notice {
        grave: true,
        what: format!(
            "{} of {} partitions lost too many replicas for the others to make them whole: requests for their keys are refused.",
            human::count(stuck),
            human::count(now.cluster.partitions)
        ),
        todo: "Start the nodes whose disks are still there. What only the others had is lost: `ringwood cluster accept-loss` \
               goes on with what is left."
            .to_owned(),
    })
}

/// Of other nodes: what is wrong with this one is told at length.
fn troubled(now: &Reading) -> Option<Notice> {
    let mut others = now.members.iter().filter(|one| one.id != now.node.node);
    let (member, trouble) = others.find_map(|one| Some((one, one.trouble.as_ref()?)))?;
    Some(Notice {
        grave: false,
        what: format!("{} answers, but {trouble}.", member.name),
        todo: format!(
            "`ringwood status --url {}` says what to do.",
            member.client_address
        ),
    })
}

fn disputed(now: &Reading) -> Option<Notice> {
    let keys = now.cluster.keys_disputed;
    (keys > 0).then(|| Notice {
        grave: false,
        what: format!(
            "Keys in which replicas differ, with nothing that says who is right: {}.",
            human::count(keys)
        ),
        todo: "The nodes' logs name them, and `ringwood cluster where KEY` shows what each replica holds. Write them again, \
               or delete them."
            .to_owned(),
    })
}

fn down(now: &Reading) -> Option<Notice> {
    let is_down = |state: &str| ["down", "permanently_failed"].contains(&state);
    let down = now.members.iter().filter(|one| is_down(&one.state));
    let down: Vec<&str> = down.map(|one| &*one.name).collect();
    let first = *down.first()?;
    let brake = now.cluster.brake.as_ref();
    let brake = brake.map_or(String::new(), |brake| {
        format!(" None is given up by itself now: {brake}.")
    });
    Some(Notice {
        grave: false,
        what: format!("Down: {}.{brake}", down.join(", ")),
        todo: format!(
            "Start it again, and it catches up. If it is lost for good, `ringwood cluster remove {first}` has its \
             replicas made anew elsewhere at once, `ringwood cluster replace {first} NEW` on a node that has joined \
             for it."
        ),
    })
}

fn unused(now: &Reading) -> Option<Notice> {
    let mut healthy = now
        .members
        .iter()
        .filter(|one| one.state == "healthy" && !one.leaving);
    let name = &healthy.find(|one| one.partitions == 0)?.name;
    let rests = now.cluster.moves == 0 && now.cluster.partitions_under_replicated == 0;
    rests.then(|| Notice {
        grave: false,
        what: format!("{name} has joined, and holds nothing."),
        todo: "`ringwood cluster plan` shows what its share would be, and `ringwood cluster apply` moves that.".to_owned(),
    })
}

/// A merge needs room for what it writes before it may remove what it read, so puts are refused while an
/// eighth of what the store has of its disk is not free, or 4 GiB. Somebody should look well before.
fn nearly_full(now: &Reading) -> Option<Notice> {
    let free = *now.metrics.get("ringwood_disk_available_bytes")?;
    let free = human::whole(free);
    let used = disk_used(now);
    let kept_free = (used.saturating_add(free) / 8).min(4 << 30);
    let wanted = (used / 10).max(2 * kept_free);
    (now.node.state == State::Ready && free < wanted).then(|| Notice {
        grave: false,
        what: format!("The disk is nearly full: {} are free.", human::bytes(free)),
        todo: format!(
            "Make room, {} at least: merging needs room before it gives some back, and puts are \
             refused where that is not free.",
            human::bytes(wanted)
        ),
    })
}

/// What began to happen, or goes on happening, between two readings.
fn happenings(now: &Reading, before: &Reading) -> Vec<Notice> {
    let more = |name| human::whole(now.value(name) - before.value(name));
    let old = before.errors();
    let new_error = |code: &str| {
        let count = now.errors().get(code).copied().unwrap_or(0.0);
        human::whole(count - old.get(code).copied().unwrap_or(0.0))
    };
    let all: [(u64, &str, &str); 7] = [
        (
            more("ringwood_write_stalls_total"),
            "writes were held back: flushing and merging do not keep up.",
            "Write less at once, or give it more: storage.background_threads, \
             storage.background_rate, a faster disk.",
        ),
        (
            more("ringwood_job_failures_total"),
            "jobs in the background failed; they are tried again.",
            "The server's log says why.",
        ),
        (
            new_error("OVERLOADED"),
            "requests were refused: too many were at work, or answers were not taken.",
            "Send fewer at once, or raise limits.requests and limits.answer_bytes.",
        ),
        (
            new_error("DEADLINE_EXCEEDED"),
            "requests took longer than limits.request_timeout.",
            "See whether the disk is slow or busy.",
        ),
        (
            new_error("INTERNAL"),
            "requests failed by a mistake of the server.",
            "Its log says more; please report it.",
        ),
        (
            more("ringwood_http_connections_refused_total"),
            "connections were turned away at the limit.",
            "Let clients keep their connections, or raise limits.connections and `ulimit -n`.",
        ),
        (
            more("ringwood_requests_limited_total") + more("ringwood_puts_over_quota_total"),
            "requests were refused because their namespace has used up what it may.",
            "`ringwood namespace list` shows the limits, `ringwood namespace set` raises them.",
        ),
    ];
    all.into_iter()
        .filter(|(count, ..)| *count > 0)
        .map(|(count, what, todo)| Notice {
            grave: false,
            what: format!("{} {what}", human::count(count)),
            todo: todo.to_owned(),
        })
        .collect()
}
