//! The cluster section of the status page: a summary, background work, and one line per node.

use std::time::Duration;

use ringwood_api::json::{ClusterReply, NodeRow, Progress};

use crate::ui::human;
use crate::ui::terminal::{Line, Style};

use super::items::{LABEL, plural};
use super::reading::Reading;

/// Maximum number of nodes listed. Unhealthy nodes come first.
const NODES_SHOWN: usize = 16;
/// The API's name for the healthy state.
const HEALTHY: &str = "healthy";

/// Lays out the section. It is empty for a standalone node.
pub(super) fn lines(now: &Reading, width: usize) -> Vec<Line> {
    let mut members: Vec<&NodeRow> = now.members.iter().collect();
    members.retain(|member| member.state != "removed");
    if members.is_empty() {
        return Vec::new();
    }
    members.sort_by_key(|member| (is_healthy(member), &member.name));
    let about = Line::new()
        .with(Style::Bold, format!("{:<LABEL$}", "cluster"))
        .then(summary(&now.cluster.summary, &members));
    let mut lines = vec![Line::new(), about.fitted(width)];
    lines.extend(work(&now.cluster.summary, members.len()).map(|line| line.fitted(width)));
    lines.extend(
        now.cluster
            .progress
            .iter()
            .map(|one| copying(one).fitted(width)),
    );
    let shown = &members[..members.len().min(NODES_SHOWN)];
    let columns = columns(shown);
    let rows = shown.iter().map(|member| row(now, member, &columns));
    lines.extend(rows.map(|line| line.fitted(width)));
    if shown.len() < members.len() {
        let more = members.len() - shown.len();
        lines.push(Line::new().with(Style::Dim, format!("  and {more} more")));
    }
    lines
}

fn is_healthy(member: &NodeRow) -> bool {
    member.state == HEALTHY && !member.leaving && member.trouble.is_none()
}

/// Summarizes node health and replication.
fn summary(cluster: &ClusterReply, members: &[&NodeRow]) -> Line {
    let (all, well) = (
        members.len(),
        members.iter().filter(|one| is_healthy(one)).count(),
    );
    let nodes = plural(all as u64, "node");
    let line = match well == all {
        true => Line::new().with(Style::Good, format!("{all} {nodes}, all healthy")),
        false => Line::new().with(Style::Bad, format!("{well} of {all} {nodes} are healthy")),
    };
    let short = match cluster.partitions_under_replicated {
        0 => Line::new().with(Style::Plain, format!(", {} replicas", cluster.replicas)),
        short => Line::new().with(
            Style::Warning,
            format!(
                ", {} of {} partitions have fewer than {} replicas",
                human::count(short as u64),
                human::count(cluster.partitions as u64),
                cluster.replicas
            ),
        ),
    };
    line.then(short)
}

/// Summarizes moves, rebuilds, hints and repair age, if there is anything to report.
fn work(cluster: &ClusterReply, nodes: usize) -> Option<Line> {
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
    let all: Vec<_> = counts.chain(repaired).collect();
    (!all.is_empty())
        .then(|| Line::new().with(Style::Plain, format!("{:LABEL$}{}", "", all.join(", "))))
}

fn copying(progress: &Progress) -> Line {
    let rate = human::bytes(progress.bytes_per_second);
    let left = progress
        .bytes_left
        .zip(progress.seconds_left)
        .map(|(bytes, seconds)| {
            let time = human::duration(Duration::from_secs(seconds));
            format!(", about {} and {time} left", human::bytes(bytes))
        });
    let left = left.unwrap_or_default();
    Line::new().with(
        Style::Plain,
        format!("{:LABEL$}streaming {rate}/s{left}", ""),
    )
}

/// Returns the widths of the name, state and zone columns.
fn columns(members: &[&NodeRow]) -> [usize; 3] {
    let widest = |text: fn(&NodeRow) -> String| {
        let widths = members.iter().map(|member| text(member).chars().count());
        widths.max().unwrap_or(0) + 2
    };
    let name = widest(|member| member.name.clone());
    let zone = widest(|member| member.zone.clone());
    [
        name.max(LABEL - 2),
        widest(state),
        if zone > 2 { zone } else { 0 },
    ]
}

fn state(member: &NodeRow) -> String {
    let state = member.state.replace('_', " ");
    match member.leaving && member.state == HEALTHY {
        _ if member.trouble.is_some() => "degraded".to_owned(),
        true => "leaving".to_owned(),
        false => state,
    }
}

fn row(now: &Reading, member: &NodeRow, columns: &[usize; 3]) -> Line {
    let [name, of_state, zone] = *columns;
    let style = match &*state(member) {
        HEALTHY => Style::Good,
        "leaving" | "suspicious" => Style::Warning,
        _ => Style::Bad,
    };
    let held = format!(
        "{:>6} {:<12}",
        human::count(member.partitions as u64),
        plural(member.partitions as u64, "partition")
    );
    let votes = if member.votes { "voter" } else { "" };
    let since = member.since.map(|since| {
        let elapsed = Duration::from_millis(now.unix_ms.saturating_sub(since));
        format!("for {}", human::duration(elapsed))
    });
    let why = match is_healthy(member) {
        true => String::new(),
        false => format!(": {}", member.trouble.as_ref().unwrap_or(&member.why)),
    };
    Line::new()
        .with(Style::Plain, format!("  {:<name$}", member.name))
        .with(style, format!("{:<of_state$}", state(member)))
        .with(
            Style::Plain,
            format!("{:<zone$}{held}{votes:<7}", member.zone),
        )
        .with(Style::Dim, since.unwrap_or_default() + &why)
}
