//! Plots the failure detection table of `docs/internals/scale.md` against the number of nodes.

use std::fmt::Write;
use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};

/// Each panel's title, the index of its number in a table row, and the maximum of its axis.
const PANELS: [(&str, usize, f64); 2] = [
    ("seconds until all suspect the dead", 4, 15.0),
    ("KB/s that a node sends meanwhile", 7, 10.0),
];

/// Writes `scale.svg`.
pub(super) fn draw(docs: &Path) -> Result<()> {
    let page = fs::read_to_string(docs.join("scale.md"))?;
    let numbers = |line: &str| {
        line.split(' ')
            .filter_map(|word| word.parse().ok())
            .collect::<Vec<f64>>()
    };
    let rows = page.lines().filter(|line| line.contains("KB/s |"));
    let rows: Vec<_> = rows.map(numbers).collect();
    ensure!(
        !rows.is_empty(),
        "scale.md has no table of failure detection"
    );
    let mut svg = String::from(
        "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 760 290' font-family='sans-serif' font-size='13'>\n\
         <rect width='760' height='290' fill='white'/>\n\
         <text x='50' y='280' fill='steelblue'>● one dies; up to 5 % of messages are lost</text>\n\
         <text x='430' y='280' fill='chocolate'>● a fiftieth die at once</text>\n",
    );
    for (left, panel) in [50, 430].into_iter().zip(PANELS) {
        writeln!(svg, "<g transform='translate({left} 230)'>")?;
        draw_panel(&mut svg, panel, &rows)?;
        svg += "</g>\n";
    }
    Ok(fs::write(docs.join("scale.svg"), svg + "</svg>\n")?)
}

fn draw_panel(
    svg: &mut String,
    (title, column, limit): (&str, usize, f64),
    rows: &[Vec<f64>],
) -> Result<()> {
    let x = |nodes: f64| (140.0 * nodes.log10() - 130.0).round();
    let y = |value: f64| (-190.0 * value / limit).round();
    writeln!(svg, "<text y='-208' font-weight='bold'>{title}</text>")?;
    for value in (0..=5).map(|step| limit * f64::from(step) / 5.0) {
        let y = y(value);
        writeln!(
            svg,
            "<path d='M0 {y}h300' stroke='lightgray'/><text x='-24' y='{y}' dy='4'>{value}</text>"
        )?;
    }
    for nodes in [10.0, 100.0, 1000.0] {
        let x = x(nodes);
        writeln!(
            svg,
            "<text x='{x}' y='20' text-anchor='middle'>{nodes} nodes</text>"
        )?;
    }
    for row in rows {
        let (x, y) = (x(row[0]), y(row[column]));
        let colour = if row[2] > 1.0 {
            "chocolate"
        } else {
            "steelblue"
        };
        writeln!(svg, "<circle cx='{x}' cy='{y}' r='4' fill='{colour}'/>")?;
    }
    Ok(())
}
