//! Lays out the status page for a given width. These functions do no I/O.

use ringwood_api::json::{Finding, NodeState};
use ringwood_cli_core::ui::human;
use ringwood_cli_core::ui::terminal::{Line, Style, wrap};
use ringwood_cli_core::units::Span;

use super::cluster;
use super::figures::Figures;
use super::items::{self, LABEL};
use super::reading::{Reading, quantile};
use super::text::hanging;

/// Width from which the request table also shows p90 and p99.9.
const WIDE: usize = 110;
/// Width of a cell in the request table.
const CELL: usize = 11;

/// Lays out the whole page.
pub(super) fn lines(
    now: &Reading,
    figures: &Figures,
    warnings: &[Finding],
    width: usize,
) -> Vec<Line> {
    let mut lines = head(now, warnings.is_empty(), width);
    for warning in warnings {
        lines.extend(warning_lines(warning, width));
    }
    lines.extend(cluster::lines(now, width));
    lines.push(Line::new());
    lines.extend(requests(figures, width));
    lines.push(Line::new());
    lines.extend(items::lines(now, figures, width));
    let over = format!("Latencies and hit rate are measured {}.", figures.over());
    lines.push(Line::new());
    lines.extend(
        wrap(&over, width)
            .into_iter()
            .map(|line| Line::new().with(Style::Dim, line)),
    );
    lines
}

/// Lays out the page for a server that does not respond.
pub(super) fn unreachable(url: &str, error: &impl ToString, width: usize) -> Vec<Line> {
    let from = format!(" from {url}");
    let first = [(Style::Bad, "NO RESPONSE"), (Style::Plain, &*from)];
    let mut lines = hanging(Line::new(), &first, width);
    let action =
        "The server may be starting or stopped. Check its log, or start it with `ringwood serve`.";
    lines.extend(warning_lines(
        &Finding {
            severe: true,
            message: error.to_string(),
            action: action.to_owned(),
            ..Finding::default()
        },
        width,
    ));
    lines
}

/// Lists all non-zero metrics.
pub(super) fn metrics(now: &Reading, width: usize) -> Vec<Line> {
    let lines = non_zero_metrics(now).map(|(name, value)| {
        let room = width.saturating_sub(value.len() + 1);
        Line::new()
            .with(Style::Dim, name)
            .fitted(room)
            .padded(room + 1)
            .with(Style::Plain, value)
    });
    [
        Line::new(),
        Line::new().with(Style::Bold, "non-zero metrics"),
    ]
    .into_iter()
    .chain(lines)
    .map(|line| line.fitted(width))
    .collect()
}

/// Returns the width at which [`metrics`] cuts no name.
pub(super) fn metrics_width(now: &Reading) -> usize {
    let widths = non_zero_metrics(now).map(|(name, value)| name.len() + 1 + value.len());
    widths.max().unwrap_or(0)
}

fn non_zero_metrics(now: &Reading) -> impl Iterator<Item = (&String, String)> {
    let values = now.metrics.values.iter();
    let non_zero = values.filter(|(_, value)| **value != 0.0);
    non_zero.map(|(name, value)| (name, value.to_string()))
}

/// Returns the footer of `--watch`.
pub(super) fn footer(every: Span) -> Line {
    Line::new().with(
        Style::Dim,
        format!("refreshing every {every}; press Ctrl-C to exit"),
    )
}

/// Lays out the server's state, version, URL and data directory.
fn head(now: &Reading, healthy: bool, width: usize) -> Vec<Line> {
    let elapsed = human::duration(now.elapsed());
    let (style, state, rest) = match now.node.state {
        NodeState::Ready => (
            Style::Good,
            "ready",
            format!(
                " since {} ({elapsed})",
                human::timestamp(now.node.state_since)
            ),
        ),
        NodeState::DiskFull => (
            Style::Bad,
            "THE DISK IS FULL",
            format!(" for {elapsed}: puts are rejected; reads and deletes still work"),
        ),
        NodeState::DiskHung => (
            Style::Bad,
            "THE DISK HANGS",
            format!(" for {elapsed}: this node stores no writes"),
        ),
        NodeState::Failed => (
            Style::Bad,
            "THE STORE FAILED",
            format!(" {elapsed} ago: writes are rejected; reads still work"),
        ),
        NodeState::Waiting if now.cluster.summary.awaits.is_some() => (
            Style::Bad,
            "WAITING FOR THE CLUSTER",
            format!(" for {elapsed}: this node serves no data yet"),
        ),
        NodeState::Waiting => (
            Style::Bad,
            "WAITING FOR OTHER MEMBERS",
            format!(" for {elapsed}: this node serves once enough respond"),
        ),
        NodeState::Stopping => (
            Style::Warning,
            "stopping",
            format!(" for {elapsed}: finishing the requests in flight"),
        ),
        NodeState::Unknown => (Style::Plain, "serving", String::new()),
    };
    let mut first = vec![(style, state), (Style::Plain, &*rest)];
    if healthy && now.node.state == NodeState::Ready {
        first.extend([
            (Style::Plain, ", "),
            (Style::Good, "nothing needs attention"),
        ]);
    }
    let node = &now.node;
    let about = format!(
        "ringwood {} at {}, data in {}",
        node.version,
        now.url,
        node.data_dir.display()
    );
    let mut lines = hanging(Line::new(), &first, width);
    lines.extend(hanging(Line::new(), &[(Style::Dim, &about)], width));
    lines
}

fn warning_lines(warning: &Finding, width: usize) -> Vec<Line> {
    let style = if warning.severe {
        Style::Bad
    } else {
        Style::Warning
    };
    let mut lines = vec![Line::new()];
    let mark = Line::new().with(style, "! ");
    lines.extend(hanging(mark, &[(style, &warning.message)], width));
    let action = [(Style::Plain, &*warning.action)];
    lines.extend(hanging(Line::new().padded(2), &action, width));
    lines
}

/// Lays out the table of request rates, latencies and failures.
fn requests(figures: &Figures, width: usize) -> Vec<Line> {
    if figures.requests.is_empty() {
        let none = "no requests yet; try `ringwood put KEY VALUE`";
        return vec![
            Line::new()
                .with(Style::Bold, format!("{:<LABEL$}", "requests"))
                .with(Style::Plain, none)
                .fitted(width),
        ];
    }
    let wide = width >= WIDE;
    let columns: &[(&str, Option<f64>)] = if wide {
        &[
            ("p50", Some(0.5)),
            ("p90", Some(0.9)),
            ("p99", Some(0.99)),
            ("p99.9", Some(0.999)),
        ]
    } else {
        &[("p50", Some(0.5)), ("p99", Some(0.99))]
    };
    let cell = |text: String| format!("{text:>CELL$}");
    let label = |name: &str| format!("{name:<LABEL$}");
    let mut head = cell("per second".to_owned());
    for (name, _) in columns {
        head += &cell((*name).to_owned());
    }
    head += &cell("failed".to_owned());
    head += &format!("{:>1$}", "total", CELL + 4);
    let head = Line::new()
        .with(Style::Bold, label("requests"))
        .with(Style::Dim, head);
    let mut lines = vec![head.fitted(width)];
    for row in &figures.requests {
        let rate = row.per_second.map_or("–".to_owned(), human::rate);
        let mut figures = cell(rate);
        for (_, share) in columns {
            let took = share.and_then(|share| quantile(&row.latencies, share));
            figures += &cell(took.map_or("–".to_owned(), human::latency));
        }
        let failed = human::round(row.failed);
        let line = Line::new()
            .with(Style::Plain, label(&format!("  {}", row.kind.name)))
            .with(Style::Plain, figures)
            .with(
                if failed > 0 {
                    Style::Warning
                } else {
                    Style::Plain
                },
                cell(human::count(failed)),
            )
            .with(
                Style::Plain,
                format!("{:>1$}", human::count(human::round(row.total)), CELL + 4),
            );
        lines.push(line.fitted(width));
    }
    lines
}
