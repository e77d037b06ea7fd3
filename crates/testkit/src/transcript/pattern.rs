//! Compares a line of output with an expected line, which may contain placeholders.

use anyhow::{Context, Result};

use super::text::{Variables, expand_repeats};

const ANY: &str = "...";

/// Returns whether `line` matches `pattern`, and stores the values that the pattern captures.
pub(super) fn matches(pattern: &str, line: &str, variables: &mut Variables) -> Result<bool> {
    matches_rest(&expand_repeats(pattern)?, line, variables)
}

fn matches_rest(pattern: &str, line: &str, variables: &mut Variables) -> Result<bool> {
    let starts = [pattern.find(ANY), pattern.find("${")];
    let Some(start) = starts.into_iter().flatten().min() else {
        return Ok(pattern == line);
    };
    let (literal, pattern) = pattern.split_at(start);
    let Some(line) = line.strip_prefix(literal) else {
        return Ok(false);
    };
    let (placeholder, pattern) = match pattern.strip_prefix(ANY) {
        Some(rest) => (ANY, rest),
        None => pattern[2..].split_once('}').context("`${` is not closed")?,
    };
    let (capture, condition) = placeholder.split_once('=').unwrap_or(("", placeholder));
    for len in lengths(condition, line, variables)? {
        if !capture.is_empty() {
            variables.set_escaped(capture, &line[..len]);
        }
        if matches_rest(pattern, &line[len..], variables)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the length of each prefix of `line` that meets the condition of a placeholder.
fn lengths(condition: &str, line: &str, variables: &Variables) -> Result<Vec<usize>> {
    let prefixes = (0..=line.len()).filter(|&len| line.is_char_boundary(len));
    if condition == ANY {
        return Ok(prefixes.collect());
    }
    if condition.is_empty() {
        let word_len = line.find(' ').unwrap_or(line.len());
        return Ok(prefixes
            .skip(1)
            .take_while(|&len| len <= word_len)
            .collect());
    }
    let bounds = if let Some(name) = condition.strip_prefix('>') {
        variables.get(name)?.parse::<u128>()? + 1..=u128::MAX
    } else if let Some((low, high)) = condition.split_once("..") {
        let high = if high.is_empty() {
            u128::MAX
        } else {
            high.parse()?
        };
        low.parse()?..=high
    } else {
        let value = variables.get(condition)?;
        return Ok(Vec::from_iter(
            line.starts_with(value).then_some(value.len()),
        ));
    };
    let digits = line.bytes().take_while(u8::is_ascii_digit).count();
    let number = line[..digits].parse::<u128>();
    let is_within = number.is_ok_and(|number| bounds.contains(&number));
    Ok(Vec::from_iter(is_within.then_some(digits)))
}
