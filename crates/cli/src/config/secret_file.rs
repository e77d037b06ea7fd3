//! The check that a file with a token, a secret or a private key is not open to everybody.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// Returns a warning if all users of this machine can read the file. Its group may read it, because
/// that is how Kubernetes and many packages give a file to a service.
pub(crate) fn permission_warning(path: &Path) -> Option<String> {
    let mode = fs::metadata(path).ok()?.permissions().mode();
    let file = path.display();
    (mode & 0o004 != 0).then(|| {
        format!(
            "all users of this machine can read {file}, which contains a secret; run `chmod o-r \
             {file}`"
        )
    })
}
