//! Engines side by side: a table with medians and ratios, and bars.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde::{Deserialize, Serialize};

use crate::{Results, machine, median, number};

/// What the table compares, in its order; others may stand in the figures.
const RINGWOOD: &str = "ringwood";
const ROCKSDB: &str = "rocksdb";
const COLUMNS: [(&str, &str); 6] = [
    (RINGWOOD, "Ringwood"),
    ("inline", "all inline"),
    ("separated", "all separated"),
    (ROCKSDB, "RocksDB"),
    ("blobdb", "BlobDB"),
    ("fjall", "fjall"),
];

/// What a row is about.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct About {
    pub name: String,
    pub unit: String,
    pub more_is_better: bool,
}

/// All tables, each as it was last measured.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Run {
    tables: Vec<Table>,
}

/// All rounds of all rows, on one kind of data.
#[derive(Debug, Serialize, Deserialize)]
pub struct Table {
    name: String,
    setup: String,
    machine: String,
    rounds: usize,
    rows: Vec<RowResult>,
}

#[derive(Debug, Serialize, Deserialize)]
struct RowResult {
    #[serde(flatten)]
    about: About,
    rounds: BTreeMap<String, Vec<f64>>,
}

impl Run {
    /// Adds a table, in the place of one with its name.
    pub fn put(&mut self, table: Table) {
        match self.tables.iter_mut().find(|old| old.name == table.name) {
            Some(old) => *old = table,
            None => self.tables.push(table),
        }
    }
}

impl Table {
    pub fn begin(name: &str, setup: String, rounds: usize) -> Self {
        Self {
            name: name.to_owned(),
            setup,
            machine: machine(),
            rounds,
            rows: Vec::new(),
        }
    }

    pub fn add(&mut self, about: About, engine: &str, figure: f64) {
        let known = self.rows.iter().position(|row| row.about == about);
        let at = known.unwrap_or_else(|| {
            self.rows.push(RowResult {
                about,
                rounds: BTreeMap::new(),
            });
            self.rows.len() - 1
        });
        self.rows[at]
            .rounds
            .entry(engine.to_owned())
            .or_default()
            .push(figure);
    }

    fn page(&self) -> String {
        let has_run = |engine: &str| self.rows.iter().any(|row| row.rounds.contains_key(engine));
        let (engines, titles): (Vec<_>, Vec<_>) = COLUMNS
            .into_iter()
            .filter(|(engine, _)| has_run(engine))
            .unzip();
        let mut page = format!(
            "\n## {}\n\n{}; medians, rounds: {}; {}.\n\n| row | unit | {} | Ringwood / RocksDB |\n|{}\n",
            self.name,
            self.setup,
            self.rounds,
            self.machine,
            titles.join(" | "),
            "---|".repeat(titles.len() + 3),
        );
        for row in &self.rows {
            let cell = |engine: &&str| row.median(engine).map_or("–".to_owned(), number);
            let cells = engines.iter().map(cell).collect::<Vec<_>>().join(" | ");
            let ratio = row
                .ratio()
                .map_or("–".to_owned(), |ratio| format!("{ratio:.2}"));
            let About {
                name,
                unit,
                more_is_better,
            } = &row.about;
            let note = if *more_is_better {
                ""
            } else {
                " (less is better)"
            };
            let _ = writeln!(page, "| {name} | {unit}{note} | {cells} | **{ratio}** |");
        }
        page
    }
}

impl Results for Run {
    const NAME: &'static str = "engines";

    fn page(&self) -> String {
        let tables: String = self.tables.iter().map(Table::page).collect();
        format!(
            "# Engines\n\n![Ringwood against RocksDB, in the first table](engines.svg)\n{tables}"
        )
    }

    /// Bars of the ratio to RocksDB, so that longer is always better.
    fn plot(&self) -> Option<String> {
        let ratios: Vec<_> = self
            .tables
            .first()?
            .rows
            .iter()
            .filter_map(|row| {
                let ratio = row.ratio()?;
                let longer_is_better = if row.about.more_is_better {
                    ratio
                } else {
                    1.0 / ratio
                };
                Some((&row.about.name, longer_is_better))
            })
            .collect();
        let height = 24 * ratios.len() + 40;
        let mut svg = format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"720\" height=\"{height}\" \
             font-family=\"sans-serif\" font-size=\"12\">\n<rect width=\"720\" height=\"{height}\" \
             fill=\"white\"/>\n<text x=\"10\" y=\"18\">Ringwood against RocksDB (line: equal; longer is better)</text>\n"
        );
        for (i, (name, ratio)) in ratios.iter().enumerate() {
            let y = 30 + 24 * i;
            let width = (ratio * 120.0).min(480.0);
            let colour = if *ratio >= 1.0 { "#2a7f4f" } else { "#b5651d" };
            let _ = writeln!(
                svg,
                "<text x=\"10\" y=\"{}\">{name}</text><rect x=\"170\" y=\"{y}\" width=\"{width:.0}\" \
                 height=\"16\" fill=\"{colour}\"/><text x=\"{:.0}\" y=\"{}\">{ratio:.2}</text>",
                y + 13,
                176.0 + width,
                y + 13
            );
        }
        let _ = writeln!(
            svg,
            "<line x1=\"290\" x2=\"290\" y1=\"26\" y2=\"{}\" stroke=\"black\" stroke-dasharray=\"3\"/>\n</svg>",
            height - 8
        );
        Some(svg)
    }
}

impl RowResult {
    fn median(&self, engine: &str) -> Option<f64> {
        let rounds = self.rounds.get(engine)?;
        Some(median(rounds.clone()))
    }

    fn ratio(&self) -> Option<f64> {
        Some(self.median(RINGWOOD)? / self.median(ROCKSDB)?)
    }
}
