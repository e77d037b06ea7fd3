//! Finds the mirrors that feed a source, so that no mirror closes a cycle (`mirror-5`).
//!
//! In a cycle, each write returns to the namespace that it came from, and can undo a later write there.
//! A standby names its source in its role. A mirror with a prefix takes no role, so it adds its prefix to
//! a list in its destination, through which others find its position. Each position also has the
//! namespaces further upstream, which reveals longer cycles.

use anyhow::Result;
use ringwood_api::error::Code;
use ringwood_api::json::{NamespaceRole, PositionBody};

use super::link::has_code;
use super::position::{self, Stored};
use super::side::Side;
use crate::import_export::term::{read_role, refusal};

/// The name of the position that lists the prefixes of the mirrors into a namespace.
const PREFIXES: &str = "prefixes";

/// Returns the uids of the namespaces from which the keys with `prefix` reach `source`.
///
/// # Errors
/// If `destination` is one of them.
pub(super) fn check(source: &Side, destination: &Side, prefix: &str) -> Result<Vec<String>> {
    let upstream = match find_upstream(source, prefix) {
        // An earlier release has no standbys, and a token with a prefix may not read positions.
        Err(error) if is_unavailable(&error) => Vec::new(),
        upstream => upstream?,
    };
    if !(destination.uid.as_ref()).is_some_and(|uid| upstream.contains(uid)) {
        return Ok(upstream);
    }
    Err(refusal(
        Code::NamespaceIsStandby,
        format!(
            "the source {} is itself a copy of the destination {}, so this mirror would undo writes",
            source.name(),
            destination.name()
        ),
        "to reverse the direction, run `ringwood namespace promote` on the copy; if the other mirror \
         has a prefix, stop it",
    ))
}

/// Makes the mirror with `prefix` known in its destination, and removes the entries of finished copies.
/// Two mirrors can overwrite each other's entries, so each repeats this call regularly.
pub(super) fn announce(destination: &Side, prefix: &str) -> Result<()> {
    let prefixes = read_prefixes(destination)?;
    if !prefixes.iter().any(|known| known == prefix) {
        let mut kept = vec![prefix.to_owned()];
        for other in prefixes {
            if Stored::read(destination, &other)?.position.is_some() {
                kept.push(other);
            }
        }
        let body = PositionBody {
            state: serde_json::to_string(&kept)?,
            ..PositionBody::default()
        };
        position::store(destination, PREFIXES, &body)?;
    }
    Ok(())
}

fn find_upstream(source: &Side, prefix: &str) -> Result<Vec<String>> {
    let mut upstream = Vec::new();
    let mut prefixes = Vec::new();
    if let NamespaceRole::Standby(following) = read_role(&source.client, &source.retry)?.role {
        upstream.extend(following.uid);
        prefixes.push(String::new());
    } else {
        prefixes = read_prefixes(source)?;
        prefixes.retain(|other| other.starts_with(prefix) || prefix.starts_with(other));
    }
    // A stopped mirror makes this check itself when it starts again.
    for prefix in prefixes {
        if let Some(position) = Stored::read(source, &prefix)?.live() {
            upstream.extend(position.source_uid);
            upstream.extend(position.upstream);
        }
    }
    upstream.sort();
    upstream.dedup();
    Ok(upstream)
}

fn read_prefixes(side: &Side) -> Result<Vec<String>> {
    let state = position::fetch(side, PREFIXES)?.state.unwrap_or_default();
    Ok(serde_json::from_str(&state).unwrap_or_default())
}

/// Returns whether `error` says that the release or the token gives no access to roles.
pub(super) fn is_unavailable(error: &anyhow::Error) -> bool {
    let codes = [Code::RouteNotFound, Code::UpgradeRequired, Code::Forbidden];
    codes.into_iter().any(|code| has_code(error, code))
}
