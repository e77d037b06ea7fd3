//! Lays out the node table of a demo cluster.

use ringwood_cli_core::ui::human;
use ringwood_cli_core::ui::terminal::{Line, Style, wrap};

use super::cluster::regions::Shipping;
use super::cluster::{ProcessState, Report, Row};

/// Spaces between two columns.
const GAP: usize = 3;

/// Lays out the table and its footer.
pub(super) fn lines(report: &Report, width: usize) -> Vec<Line> {
    let header = ["NODE", "PROCESS", "STATE", "CLIENTS"];
    let rows: Vec<[(Style, String); 4]> = report.rows.iter().map(cells).collect();
    let widths: Vec<usize> = (0..header.len())
        .map(|at| {
            let cells = rows.iter().map(|row| row[at].1.chars().count());
            cells.chain([header[at].len()]).max().unwrap_or(0) + GAP
        })
        .collect();
    let mut lines = vec![row(
        header
            .iter()
            .map(|title| (Style::Bold, (*title).to_owned())),
        &widths,
    )];
    lines.extend(rows.into_iter().map(|cells| row(cells, &widths)));
    lines.push(Line::new());
    for text in footer(report) {
        lines.extend(paragraph(&text, width));
    }
    lines
}

/// Lays out the instructions that the foreground command shows below the table.
pub(super) fn instructions(report: &Report, width: usize) -> Vec<Line> {
    if !report.shipping.is_empty() {
        let text = "In another terminal: `ringwood demo cut` cuts the link between the regions. Both \
                    keep serving, and the lag grows until `ringwood demo heal`. Press Ctrl-C to stop.";
        return paragraph(text, width);
    }
    let text = "In another terminal: ringwood demo kill n3, restart n3, pause n2, resume n2, \
                partition \"n1,n2 | n3\", heal, add, remove n3. Press Ctrl-C to stop.";
    paragraph(text, width)
}

fn paragraph(text: &str, width: usize) -> Vec<Line> {
    let lines = wrap(text, width).into_iter();
    lines
        .map(|line| Line::new().with(Style::Plain, line))
        .collect()
}

fn row(cells: impl IntoIterator<Item = (Style, String)>, widths: &[usize]) -> Line {
    cells
        .into_iter()
        .zip(widths)
        .fold(Line::new(), |line, ((style, text), width)| {
            line.then(Line::new().with(style, text).padded(*width))
        })
}

fn cells(row: &Row) -> [(Style, String); 4] {
    let process = match row.process {
        ProcessState::Running(id) => (Style::Plain, format!("{id}")),
        ProcessState::Paused(id) => (Style::Warning, format!("{id}, paused")),
        ProcessState::Exited => (Style::Bad, "none".to_owned()),
    };
    let state = match &row.state {
        None => (Style::Dim, "unknown".to_owned()),
        Some(state) => {
            let style = match state.as_str() {
                "healthy" => Style::Good,
                "suspicious" | "joining" | "leaving" => Style::Warning,
                _ => Style::Bad,
            };
            (style, state.clone())
        }
    };
    let name = match &row.region {
        Some(region) => format!("{} ({region})", row.name),
        None => row.name.clone(),
    };
    [
        (Style::Plain, name),
        process,
        state,
        (Style::Dim, row.url.clone()),
    ]
}

fn shipping(Shipping { from, to }: &Shipping) -> String {
    let link = if to.is_unreachable() {
        "unreachable, "
    } else {
        ""
    };
    let (name, lag, queued) = (&to.name, human::lag(to), human::count(to.queued_writes));
    format!("{from} to {name}: {link}lag {lag}, writes queued: {queued}")
}

fn footer(report: &Report) -> Vec<String> {
    let mut lines = Vec::from_iter(report.shipping.iter().map(shipping));
    if let Some(by) = &report.reported_by {
        lines.push(format!("States are reported by {by}."));
    }
    for row in &report.rows {
        match &row.why {
            Some(why) if row.state.as_deref() != Some("healthy") => {
                lines.push(format!("{}: {why}", row.name));
            }
            _ => {}
        }
    }
    if let Some(partition) = &report.partition {
        lines.push(format!(
            "Partitioned: {partition} (`ringwood demo heal` reconnects the nodes)"
        ));
    }
    if let Some(row) =
        (report.rows.iter()).find(|row| Some(&row.name) == report.reported_by.as_ref())
    {
        lines.push(format!("The console is at {}/ui/", row.url));
    }
    lines.push(format!("Data and logs are in {}.", report.dir));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_shows_process_and_member_states() {
        let row = |name: &str, process, state: Option<&str>, why: Option<&str>| Row {
            name: name.to_owned(),
            url: format!("http://127.0.0.1:750{}", &name[1..]),
            region: None,
            process,
            state: state.map(str::to_owned),
            why: why.map(str::to_owned),
        };
        let report = Report {
            dir: "/d".into(),
            partition: Some("n1 | n2".to_owned()),
            rows: vec![
                row(
                    "n1",
                    ProcessState::Running(17),
                    Some("healthy"),
                    Some("all is well"),
                ),
                row(
                    "n2",
                    ProcessState::Paused(18),
                    Some("down"),
                    Some("no sign for 31 s"),
                ),
                row("n3", ProcessState::Exited, None, None),
            ],
            reported_by: Some("n1".to_owned()),
            ..Report::default()
        };
        let shown: Vec<String> = lines(&report, 80)
            .iter()
            .map(|line| line.render(false))
            .collect();
        let shown = shown.join("\n");
        let expected = "\
NODE   PROCESS      STATE     CLIENTS
n1     17           healthy   http://127.0.0.1:7501
n2     18, paused   down      http://127.0.0.1:7502
n3     none         unknown   http://127.0.0.1:7503

States are reported by n1.
n2: no sign for 31 s
Partitioned: n1 | n2 (`ringwood demo heal` reconnects the nodes)
The console is at http://127.0.0.1:7501/ui/
Data and logs are in /d.";
        assert!(shown.starts_with(expected), "{shown}");
        assert!(shown.lines().all(|line| line.len() <= 80), "{shown}");
    }
}
