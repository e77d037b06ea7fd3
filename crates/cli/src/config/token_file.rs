//! Reads the file of bearer tokens and reloads it when it changes. A server accepts any token in
//! the file, and a client sends the first.

use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use ringwood_cli_core::text_input;
use ringwood_server::Tokens;

use super::paths;

/// Interval between two reloads.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// Reads and parses a token file.
///
/// # Errors
/// A message that names the file and the problem. It never includes the contents.
pub(crate) fn read(path: &Path) -> Result<Tokens, String> {
    let invalid = |why: String| format!("{}: {why}", path.display());
    let text = text_input::read_to_string(&paths::expand(path));
    let text = text.map_err(|error| invalid(error.to_string()))?;
    // A lone carriage return ends a line too. Otherwise a comment would hide the tokens after it.
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    Tokens::parse(text.as_bytes()).map_err(|error| invalid(error.to_string()))
}

/// Starts a thread that reloads `tokens` from the file, so that tokens can be rotated without a
/// restart. The previous tokens stay valid while the file is unreadable or invalid.
pub(crate) fn follow(path: PathBuf, tokens: Tokens) {
    thread::spawn(move || {
        let mut last_error = None;
        loop {
            thread::sleep(RELOAD_INTERVAL);
            match read(&path) {
                Ok(now) => {
                    if tokens.replace(&now) {
                        tracing::info!(file = %path.display(), "reloaded the client tokens");
                    }
                    last_error = None;
                }
                Err(why) if last_error.as_ref() == Some(&why) => {}
                Err(why) => {
                    tracing::warn!(
                        "cannot reload the client tokens; keeping the previous ones: {why}"
                    );
                    last_error = Some(why);
                }
            }
        }
    });
}
