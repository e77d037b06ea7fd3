//! Reads the file of peer secrets, and reloads it when it changes.
//!
//! A secret is not decoded as text, because all nodes, of any release, must derive the same bytes from
//! the same file. It may contain line breaks, so only a separator line starts another secret. A node
//! connects with the first secret, and accepts all of them.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, thread};

use ringwood_api::text;
use ringwood_server::PeerSecret;

/// The line that precedes each secret but the first.
const SEPARATOR: &str = "# also accept";
/// Interval between two reloads.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// Reads and parses the file.
///
/// # Errors
/// A message that names the file and the problem. It never includes the contents.
pub(super) fn read(path: &Path, warnings: &mut Vec<String>) -> Result<PeerSecret, String> {
    let contents = fs::read(path).map_err(|error| format!("{}: {error}", path.display()))?;
    parse(path, &contents, warnings)
}

/// Starts a thread that reloads `secret` from the file. The previous secrets stay in use while the file
/// is unreadable or invalid.
pub(crate) fn follow(path: PathBuf, secret: PeerSecret) {
    let contents = |path: &Path| fs::read(path).map_err(|why| format!("{}: {why}", path.display()));
    let mut previous = contents(&path);
    thread::spawn(move || {
        loop {
            thread::sleep(RELOAD_INTERVAL);
            let current = contents(&path);
            if current == previous {
                continue;
            }
            let mut warnings = Vec::new();
            match (current.clone()).and_then(|bytes| parse(&path, &bytes, &mut warnings)) {
                Ok(new) => {
                    secret.replace(&new);
                    tracing::info!(file = %path.display(), "reloaded the peer secrets");
                }
                Err(why) => {
                    tracing::warn!(
                        "cannot reload the peer secrets; keeping the previous ones: {why}"
                    );
                }
            }
            for warning in warnings {
                tracing::warn!("{warning}");
            }
            previous = current;
        }
    });
}

fn parse(path: &Path, contents: &[u8], warnings: &mut Vec<String>) -> Result<PeerSecret, String> {
    let shown = path.display();
    if text::decode(contents).is_some_and(|text| text.as_bytes() != contents) {
        warnings.push(format!(
            "{shown} starts with a byte order mark, and its encoding is part of the peer secret. \
             Nodes with the same text in another encoding cannot connect; give all nodes \
             identical files"
        ));
    }
    let secrets = split(contents);
    if matches!(secrets[..], [only] if only.is_ascii() && only.contains(&b'\n')) {
        warnings.push(format!(
            "{shown} has several lines, which together are one peer secret. To list several secrets, \
             put the line `{SEPARATOR}` between them"
        ));
    }
    PeerSecret::accepting(secrets[0], &secrets[1..]).map_err(|error| format!("{shown}: {error}"))
}

/// Returns the secrets without their surrounding white space. There is at least one.
fn split(contents: &[u8]) -> Vec<&[u8]> {
    let mut secrets = Vec::new();
    let (mut start, mut end) = (0, 0);
    for line in contents.split_inclusive(|&byte| byte == b'\n') {
        if line.trim_ascii() == SEPARATOR.as_bytes() {
            secrets.push(contents[start..end].trim_ascii());
            start = end + line.len();
        }
        end += line.len();
    }
    secrets.push(contents[start..].trim_ascii());
    secrets
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_separator_line_divides_secrets() {
        assert_eq!(split(b" one\n\xfftwo\n"), [b"one\n\xfftwo"]);
        assert_eq!(split(b"a # also accept\nb"), [b"a # also accept\nb"]);
        let several = split(b"new\r\n# also accept\r\no\nd\n# also accept\nend");
        assert_eq!(several, [b"new", b"o\nd", b"end"]);
    }

    #[test]
    fn empty_secret_is_refused_and_a_missing_separator_is_reported() {
        let parse = |text: &str| {
            let mut warnings = Vec::new();
            let secret = parse(Path::new("file"), text.as_bytes(), &mut warnings);
            (secret.is_ok(), warnings.len())
        };
        assert_eq!(parse("0123456789abcdef\n# also accept\n"), (false, 0));
        assert_eq!(parse("# also accept\n0123456789abcdef\n"), (false, 0));
        assert_eq!(parse("0123456789abcdef\nfedcba9876543210\n"), (true, 1));
    }
}
