//! The file of tokens: a server takes any of them, a client sends the first.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use ringwood_server::Tokens;

/// How often a server looks whether its tokens are others.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The tokens of a file.
///
/// # Errors
/// Which file, and what is wrong with it; nothing of what stands there.
pub(crate) fn read(path: &Path) -> Result<Tokens, String> {
    let wrong = |why: String| format!("{}: {why}", path.display());
    let text = fs::read(path).map_err(|error| wrong(error.to_string()))?;
    Tokens::parse(&text).map_err(|error| wrong(error.to_string()))
}

/// Whether everybody on this machine can read a file.
pub(crate) fn is_open_to_all(path: &Path) -> bool {
    let permissions = fs::metadata(path).map(|found| found.permissions());
    permissions.is_ok_and(|found: Permissions| found.mode() & 0o004 != 0)
}

/// Holds clients to what the file says from now on, until the process ends: tokens come and go without a restart.
/// While it cannot be used, the last ones stay.
pub(crate) fn follow(path: PathBuf, tokens: Tokens) {
    thread::spawn(move || {
        let mut told = None;
        loop {
            thread::sleep(LOOK_EVERY);
            match read(&path) {
                Ok(now) => {
                    if tokens.replace(&now) {
                        tracing::info!(file = %path.display(), "the tokens of clients have changed");
                    }
                    told = None;
                }
                Err(why) if told.as_ref() == Some(&why) => {}
                Err(why) => {
                    tracing::warn!("the tokens of clients stay as they were: {why}");
                    told = Some(why);
                }
            }
        }
    });
}
