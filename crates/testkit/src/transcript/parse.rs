//! Divides a transcript into groups and cases, and writes a case back as lines.

use std::ops::Range;

use anyhow::{Context, Result, bail, ensure};

use super::text::split_words;

/// The cases between two blank lines.
#[derive(Default)]
pub(super) struct Group {
    /// A variable and its values. The cases run once for each value.
    pub(super) each: Option<(String, Vec<String>)>,
    pub(super) cases: Vec<Case>,
}

/// A request and its expected output, as they are written.
#[derive(Default)]
pub(super) struct Case {
    /// The indexes of its lines in the file.
    pub(super) lines: Range<usize>,
    /// Whether the request is sent together with the previous one.
    pub(super) is_pipelined: bool,
    pub(super) request: String,
    input: Vec<String>,
    pub(super) expected: Vec<String>,
    /// Patterns that the output must not contain.
    pub(super) forbidden: Vec<String>,
}

pub(super) fn parse(name: &str, text: &str) -> Result<Vec<Group>> {
    let mut groups = Vec::new();
    let mut group = Group::default();
    for (index, line) in text.lines().chain([""]).enumerate() {
        let place = || format!("{name}:{}", index + 1);
        if line.is_empty() {
            let is_unused = group.each.is_some() && group.cases.is_empty();
            ensure!(!is_unused, "{}: `each` has no requests", place());
            groups.push(std::mem::take(&mut group));
        } else if !line.starts_with('#') {
            group.add(index, line).with_context(place)?;
        }
    }
    let mut cases = groups.iter().flat_map(|group| &group.cases);
    ensure!(cases.next().is_some(), "{name}: there are no requests");
    Ok(groups)
}

impl Group {
    fn add(&mut self, index: usize, line: &str) -> Result<()> {
        let (marker, rest) = line.split_once(' ').unwrap_or((line, ""));
        match marker {
            "" => bail!("a line must not start with a space"),
            "<" | ">" | "!" => {
                let case = self.cases.last_mut().filter(|case| case.lines.end == index);
                let case = case.context("this line does not follow a request")?;
                case.lines.end += 1;
                match marker {
                    "<" => case.input.push(rest.to_owned()),
                    ">" => case.expected.push(rest.to_owned()),
                    _ => case.forbidden.push(rest.to_owned()),
                }
            }
            "each" => {
                let is_first = self.each.is_none() && self.cases.is_empty();
                ensure!(is_first, "`each` must start its group");
                let mut words = split_words(rest)?;
                ensure!(words.len() > 1, "`each` needs a variable and its values");
                self.each = Some((words.remove(0), words));
            }
            "+" => {
                ensure!(!self.cases.is_empty(), "`+` does not follow a request");
                self.cases.push(Case::new(index, rest, true));
            }
            _ => self.cases.push(Case::new(index, line, false)),
        }
        Ok(())
    }
}

impl Case {
    fn new(index: usize, line: &str, is_pipelined: bool) -> Self {
        let mut parts = line.splitn(2, " => ").map(str::to_owned);
        Self {
            lines: index..index + 1,
            is_pipelined,
            request: parts.next().unwrap_or_default(),
            expected: parts.collect(),
            ..Self::default()
        }
    }

    /// Returns the request line, followed by the lines of its input.
    pub(super) fn source(&self) -> String {
        let input = self.input.iter().map(|line| format!("{line}\n"));
        format!("{}\n{}", self.request, String::from_iter(input))
    }

    /// Returns the lines of this case with another expected output.
    pub(super) fn render(&self, expected: &[String]) -> Vec<String> {
        let plus = if self.is_pipelined { "+ " } else { "" };
        let mut lines = vec![format!("{plus}{}", self.request)];
        let marked = |marker: char, line: &String| format!("{marker} {line}").trim_end().to_owned();
        lines.extend(self.input.iter().map(|line| marked('<', line)));
        match expected {
            [only] if self.input.is_empty() && !only.is_empty() => {
                lines[0] += &format!(" => {only}");
            }
            _ => lines.extend(expected.iter().map(|line| marked('>', line))),
        }
        lines.extend(self.forbidden.iter().map(|line| marked('!', line)));
        lines
    }
}
