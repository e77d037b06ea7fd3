//! Fetches key and namespace names for Tab completion, within limits on time and count.

use std::time::{Duration, Instant};

use anyhow::Result;
use ringwood_cli_core::client::{Client, Range};
use ringwood_cli_core::ui::output;

/// Timeouts of one request and of a whole completion.
const REQUEST: Duration = Duration::from_millis(250);
const ALL: Duration = Duration::from_millis(500);
/// Maximum number of candidates.
const NAMES: usize = 100;
/// Longer keys are not offered, because they would fill the screen.
const NAME_LEN_MAX: usize = 1024;
/// Page size of the scans.
const PAGE: usize = 50;

/// Applies the completion timeout to a client.
pub(super) fn with_short_timeout(client: &Client) -> Client {
    client.with_timeout(REQUEST)
}

/// Returns the names of all namespaces.
///
/// # Errors
/// If the request fails.
pub(super) fn namespaces(client: &Client) -> Result<Vec<String>> {
    let all = client.namespaces(usize::MAX)?;
    Ok(all.iter().map(|one| one.name.clone()).collect())
}

/// Returns the keys that start with `typed`, each cut after the next `/`, like file names in a
/// shell.
///
/// The scan skips past each such group, so a group of a million keys costs at most one request.
pub(super) fn keys(client: &Client, typed: &str) -> Vec<String> {
    let begun = Instant::now();
    let prefix = Some(typed.as_bytes().to_vec()).filter(|prefix| !prefix.is_empty());
    let mut names: Vec<String> = Vec::new();
    let mut start: Option<Vec<u8>> = None;
    let mut cursor: Option<String> = None;
    while names.len() < NAMES && begun.elapsed() < ALL {
        let range = Range {
            prefix: prefix.clone(),
            start: start.clone(),
            keys_only: true,
            page: PAGE,
            ..Range::default()
        };
        // On an error, offer the candidates found so far.
        let Ok(page) = client.page(&range, cursor.as_deref()) else {
            break;
        };
        for item in &page.items {
            let Some(key) = item.key_bytes() else {
                continue;
            };
            if start.as_ref().is_some_and(|start| key < *start) {
                continue;
            }
            let (name, next) = group(&key, typed.len());
            start = Some(next);
            names.extend(
                String::from_utf8(name)
                    .ok()
                    .filter(|name| can_be_typed(name)),
            );
        }
        if page.cursor.is_none() {
            break;
        }
        // An empty page leaves `start` unchanged, so only its cursor makes progress.
        cursor = page.cursor.filter(|_| page.items.is_empty());
    }
    names.truncate(NAMES);
    names
}

/// Rejects names that are too long or contain control characters.
fn can_be_typed(name: &str) -> bool {
    name.len() <= NAME_LEN_MAX && !name.chars().any(output::is_control)
}

/// Returns the candidate for a key, and the first key after all keys that share this candidate.
fn group(key: &[u8], typed: usize) -> (Vec<u8>, Vec<u8>) {
    let rest = key.get(typed..).unwrap_or_default();
    match rest.iter().position(|byte| *byte == b'/') {
        Some(at) => {
            let name = key[..=typed + at].to_vec();
            let mut next = key[..typed + at].to_vec();
            next.push(b'/' + 1);
            (name, next)
        }
        None => (key.to_vec(), [key, &[0]].concat()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_and_control_character_names_are_not_offered() {
        for name in ["a", "photos/", "漢字 \\'\"", &"x".repeat(1024)] {
            assert!(can_be_typed(name), "{name}");
        }
        for name in [
            "a\x1b[31m",
            "\u{9b}",
            "a\nb",
            "\u{202e}a",
            &"x".repeat(1025),
        ] {
            assert!(!can_be_typed(name), "{name}");
        }
    }

    #[test]
    fn keys_are_grouped_by_the_next_slash() {
        let text = |key: &[u8], typed| {
            let (name, next) = group(key, typed);
            (
                String::from_utf8(name).unwrap(),
                String::from_utf8(next).unwrap(),
            )
        };
        assert_eq!(
            text(b"photos/2026/1", 2),
            ("photos/".into(), "photos0".into())
        );
        assert_eq!(
            text(b"photos/2026/1", 7),
            ("photos/2026/".into(), "photos/20260".into())
        );
        assert_eq!(
            text(b"photos/x", 7),
            ("photos/x".into(), "photos/x\0".into())
        );
        assert_eq!(text(b"a", 1), ("a".into(), "a\0".into()));
    }
}
