//! The cluster section of the status page: a summary, background work, and one line per node.

use std::cmp::Reverse;
use std::time::Duration;

use ringwood_api::json::{ClusterReply, NodeRow, Progress, RegionRow, ShardsSummary};
use ringwood_cli_core::ui::human;
use ringwood_cli_core::ui::output::printable;
use ringwood_cli_core::ui::terminal::{Line, Style};
use unicode_width::UnicodeWidthStr;

use super::items::{LABEL, plural};
use super::reading::Reading;
use super::text::hanging;

/// Maximum number of nodes listed. Unhealthy nodes come first.
const NODES_SHOWN: usize = 16;
/// Maximum number of nodes named as leaders of shards. Those that lead the most come first.
const LEADERS_SHOWN: usize = 5;
/// The API's name for the healthy state.
const HEALTHY: &str = "healthy";
/// The width of a node's row without its name, state and location: the indent, partitions and vote.
const ROW_REST: usize = 2 + 19 + 7;

/// Lays out the section. It is empty for a standalone node.
pub(super) fn lines(now: &Reading, width: usize) -> Vec<Line> {
    let mut members: Vec<&NodeRow> = now.members.iter().collect();
    members.retain(|member| member.state != "removed");
    if members.is_empty() {
        return Vec::new();
    }
    members.sort_by_key(|member| (is_healthy(now, member), &member.name));
    let mut lines = vec![Line::new()];
    lines.extend(summary(now, &members, width));
    let work = work(&now.cluster.summary, members.len());
    for text in work
        .into_iter()
        .chain(now.cluster.progress.iter().map(copying))
        .chain(shards(&now.cluster.summary.shards))
        .chain(now.cluster.summary.regions.iter().map(region))
    {
        lines.extend(hanging(
            Line::new().padded(LABEL),
            &[(Style::Plain, &text)],
            width,
        ));
    }
    let shown = &members[..members.len().min(NODES_SHOWN)];
    let columns = columns(now, shown);
    for member in shown {
        lines.extend(row(now, member, &columns, width));
    }
    if shown.len() < members.len() {
        let more = members.len() - shown.len();
        lines.push(Line::new().with(Style::Dim, format!("  and {more} more")));
    }
    lines
}

/// Returns the width at which [`lines`] cuts no row of a node.
pub(super) fn row_width(now: &Reading) -> usize {
    let members = Vec::from_iter(&now.members);
    columns(now, &members).iter().sum::<usize>() + ROW_REST
}

fn is_healthy(now: &Reading, member: &NodeRow) -> bool {
    state(now, member) == HEALTHY
}

/// Summarizes node health and replication.
fn summary(now: &Reading, members: &[&NodeRow], width: usize) -> Vec<Line> {
    let (cluster, all) = (&now.cluster.summary, members.len());
    let well = members.iter().filter(|one| is_healthy(now, one)).count();
    let nodes = plural(all as u64, "node");
    let health = match well == all {
        true => (Style::Good, format!("{all} {nodes}, all healthy")),
        false => (Style::Bad, format!("{well} of {all} {nodes} are healthy")),
    };
    let replicas = plural(cluster.replicas.into(), "replica");
    let replicas = format!("{} {replicas}", cluster.replicas);
    let replication = match cluster.partitions_under_replicated {
        0 => (Style::Plain, format!(", {replicas}")),
        short => (
            Style::Warning,
            format!(
                ", {} of {} partitions have fewer than {replicas}",
                human::count(short as u64),
                human::count(cluster.partitions as u64),
            ),
        ),
    };
    let label = Line::new().with(Style::Bold, format!("{:<LABEL$}", "cluster"));
    let spans = [(health.0, &*health.1), (replication.0, &*replication.1)];
    hanging(label, &spans, width)
}

/// Summarizes moves, rebuilds, hints and repair age, if there is anything to report.
fn work(cluster: &ClusterReply, nodes: usize) -> Option<String> {
    let span = |seconds| human::duration(Duration::from_secs(seconds));
    let waits = cluster
        .hint_age_seconds
        .filter(|&age| age > 0)
        .map(|age| format!(" for {}", span(age)));
    let hints = format!("hints waiting{}", waits.unwrap_or_default());
    let counts = [
        (cluster.moves as u64, "to move"),
        (cluster.rebuilding as u64, "rebuilding"),
        (cluster.hints_waiting, &hints),
    ];
    let counts = counts
        .iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, message)| format!("{} {message}", human::count(*count)));
    let repaired = cluster
        .repair_age_seconds
        .filter(|_| nodes > 1)
        .map(|age| format!("oldest repair {} ago", span(age)));
    let is_blocked = cluster.blocked.iter().any(|row| row.work == "rebalance");
    let pending = (cluster.rebalance_pending && !is_blocked)
        .then(|| "a rebalance will start automatically".to_owned());
    let all: Vec<_> = counts.chain(pending).chain(repaired).collect();
    (!all.is_empty()).then(|| all.join(", "))
}

/// Summarizes the shards of strong namespaces, if there are any: their leaders, moves and lag.
fn shards(shards: &ShardsSummary) -> Option<String> {
    let count = shards.count as u64;
    let mut parts = vec![format!(
        "{} strong {}",
        human::count(count),
        plural(count, "shard")
    )];
    let mut leaders: Vec<_> = shards.leaders.iter().collect();
    leaders.sort_by_key(|(_, led)| Reverse(**led));
    let shown = leaders.iter().take(LEADERS_SHOWN);
    parts.extend(shown.map(|(name, led)| format!("{} leads {led}", printable(name.as_bytes()))));
    parts.extend((shards.moving > 0).then(|| format!("{} moving", shards.moving)));
    parts.extend((shards.splitting > 0).then(|| format!("{} splitting", shards.splitting)));
    parts.extend(match shards.lag_max {
        0 => None,
        1 => Some("follower lag up to 1 log entry".to_owned()),
        lag => Some(format!(
            "follower lag up to {} log entries",
            human::count(lag)
        )),
    });
    (count > 0).then(|| parts.join(", "))
}

/// Summarizes a region: its replicas, its nodes and its lag.
fn region(region: &RegionRow) -> String {
    let name = printable(region.name.as_bytes());
    let here = if region.local { " (local)" } else { "" };
    let nodes = format!(
        "{} of {} nodes reachable",
        region.nodes_reachable, region.nodes
    );
    let (replicas, lag) = (region.replicas, human::lag(region));
    let data = match &*region.state {
        RegionRow::TIE_BREAKER => "no replicas".to_owned(),
        RegionRow::FILLING => format!("filling, {} partitions left", region.partitions_incomplete),
        _ => format!(
            "{replicas} {}, lag {lag}",
            plural(replicas.into(), "replica")
        ),
    };
    format!("region {name}{here}: {nodes}, {data}")
}

/// Returns the region and the zone of a node, as far as it has them.
fn location(member: &NodeRow) -> String {
    let parts = [&*member.region, &*member.zone].into_iter();
    Vec::from_iter(parts.filter(|part| !part.is_empty())).join("/")
}

fn copying(progress: &Progress) -> String {
    let rate = human::bytes(progress.bytes_per_second);
    let left = progress
        .bytes_left
        .zip(progress.seconds_left)
        .map(|(bytes, seconds)| {
            let time = human::duration(Duration::from_secs(seconds));
            format!(", about {} and {time} left", human::bytes(bytes))
        });
    format!("streaming {rate}/s{}", left.unwrap_or_default())
}

/// Returns the widths of the name, state and location columns.
fn columns(now: &Reading, members: &[&NodeRow]) -> [usize; 3] {
    let widest = |text: &dyn Fn(&NodeRow) -> String| {
        let widths = members.iter().map(|member| text(member).width());
        widths.max().unwrap_or(0) + 2
    };
    let name = widest(&|member| printable(member.name.as_bytes()));
    let zone = widest(&|member| printable(location(member).as_bytes()));
    [
        name.max(LABEL - 2),
        widest(&|member| state(now, member)),
        if zone > 2 { zone } else { 0 },
    ]
}

fn state(now: &Reading, member: &NodeRow) -> String {
    match &*member.state {
        _ if member.maintenance_until.is_some() => "maintenance".to_owned(),
        _ if member.trouble.is_some() => "degraded".to_owned(),
        HEALTHY if member.has_fault(&now.cluster.summary) => "degraded".to_owned(),
        HEALTHY if member.is_unresponsive(&now.members) => "no response".to_owned(),
        HEALTHY if member.leaving => "leaving".to_owned(),
        "permanently_failed" if member.leaving => "being removed".to_owned(),
        state => state.replace('_', " "),
    }
}

/// Lays out one node. The reason for its state goes on further lines if it does not fit.
fn row(now: &Reading, member: &NodeRow, columns: &[usize; 3], width: usize) -> Vec<Line> {
    let state = state(now, member);
    let style = match &*state {
        HEALTHY => Style::Good,
        "leaving" | "maintenance" | "suspicious" | "no response" => Style::Warning,
        _ => Style::Bad,
    };
    let cell = |style, text: &str, width| {
        let text = printable(text.as_bytes());
        Line::new().with(style, text).padded(width)
    };
    let partitions = member.partitions as u64;
    let (count, noun) = match member.is_coordinator() {
        true => (String::new(), member.role.clone()),
        false => (human::count(partitions), plural(partitions, "partition")),
    };
    let vote = if member.votes { "voter" } else { "" };
    let held = format!("{count:>6} {noun:<12}{vote:<7}");
    let cells = Line::new()
        .padded(2)
        .then(cell(Style::Plain, &member.name, columns[0]))
        .then(cell(style, &state, columns[1]))
        .then(cell(Style::Plain, &location(member), columns[2]))
        .with(Style::Plain, held);
    let detail = detail(now, member);
    let whole = cells.clone().with(Style::Dim, printable(detail.as_bytes()));
    if whole.width() <= width {
        return vec![whole];
    }
    let mut lines = vec![cells.fitted(width)];
    lines.extend(hanging(
        Line::new().padded(LABEL),
        &[(Style::Dim, &detail)],
        width,
    ));
    lines
}

/// Describes how long the failure detector has reported a node's state, and any problem.
fn detail(now: &Reading, member: &NodeRow) -> String {
    if let Some(until) = member.maintenance_until {
        let left = human::duration(Duration::from_millis(until.saturating_sub(now.unix_ms)));
        let runs = member.state == HEALTHY && !member.is_unresponsive(&now.members);
        return format!("{left} left, {}", if runs { "running" } else { "stopped" });
    }
    let since = member.since.map_or(String::new(), |since| {
        let elapsed = Duration::from_millis(now.unix_ms.saturating_sub(since));
        format!("for {}", human::duration(elapsed))
    });
    match &member.trouble {
        Some(trouble) => trouble.clone(),
        None if member.state != HEALTHY => format!("{since}: {}", member.why),
        None if is_healthy(now, member) => since,
        None => String::new(),
    }
}
