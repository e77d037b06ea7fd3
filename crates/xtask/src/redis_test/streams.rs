//! Draws stream commands from the templates in `streams.txt`.
//!
//! The two servers would generate different ids, so the commands take theirs from a counter. `NEW` is
//! the counter, `ID` is a recent id and `OLD` an earlier one. `KEY`, `GROUP` and `NAME` are a stream, a
//! group and a consumer. `LAST` and `EXACT` stand for `$` and `=`. The idle times in the templates are
//! zero or many days, so no claim depends on the speed of the run.

use super::generate::{Generator, is_key};

const TEMPLATES: &str = include_str!("streams.txt");

/// The number of random commands in a batch.
const BATCH_LEN: usize = 50;

/// The end of every batch. A read in a transaction does not block.
const TRANSACTION: [&str; 5] = [
    "multi",
    "xadd KEY NEW M V",
    "xread block 0 streams KEY LAST|ID",
    "xreadgroup group GROUP NAME block 0 streams KEY >",
    "exec",
];

#[derive(Default)]
pub(super) struct StreamCommands {
    counter: usize,
}

impl StreamCommands {
    /// Returns commands, some of which have an invalid, missing or surplus argument.
    pub(super) fn batch(&mut self, random: &mut Generator) -> Vec<Vec<String>> {
        let templates = Vec::from_iter(TEMPLATES.lines().filter(|line| !line.starts_with('#')));
        let mut commands = Vec::new();
        for _ in 0..BATCH_LEN {
            let template = templates[random.below(templates.len())];
            let mut args = self.fill(random, template);
            let at = random.below(args.len());
            match random.below(40) {
                0 => args.truncate(at + 1),
                1 => args.push("junk".to_owned()),
                2..=4 if at > 1 && !is_key(&args[at]) => {
                    args[at] = random.fill("junk||-1|1-x").remove(0)
                }
                _ => {}
            }
            commands.push(args);
        }
        commands.extend(TRANSACTION.map(|template| self.fill(random, template)));
        commands
    }

    fn fill(&mut self, random: &mut Generator, template: &str) -> Vec<String> {
        let mut args = random.fill(template);
        for arg in &mut args {
            let word = arg.trim_start_matches('(');
            let choices = match word {
                "KEY" if template.starts_with('x') && random.below(30) == 0 => "w9".to_owned(),
                "KEY" => "w0|w0|w0|w1|w1|w2".to_owned(),
                "GROUP" => "g|g|streams".to_owned(),
                "NAME" => "a|ab|b".to_owned(),
                "LAST" => "$".to_owned(),
                "EXACT" => "=".to_owned(),
                "NEW" => {
                    self.counter += random.below(2);
                    format!("{0}|{0}-*|{0}-*|{0}-1", self.counter)
                }
                "ID" | "OLD" => {
                    let age = random.below(if word == "ID" { 8 } else { 200 });
                    format!("{0}|{0}-0|{0}-1", self.counter.saturating_sub(age))
                }
                _ => continue,
            };
            let choices = Vec::from_iter(choices.split('|'));
            *arg = arg.replace(word, choices[random.below(choices.len())]);
        }
        args
    }
}
