//! Fits the connection limit to the process's limit on open files (`RLIMIT_NOFILE`).
//!
//! Descriptors are reserved for the storage engine first. Running out of them would make the store
//! fail, whereas an extra connection can simply be refused.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The descriptors reserved for SSTables, the write-ahead log and listeners.
const OTHER_FILES: u64 = 8192;

/// Raises the file limit if possible, and returns how many of the `wanted` connections fit.
pub(super) fn connection_limit(wanted: usize) -> usize {
    let needed = (wanted as u64).saturating_add(OTHER_FILES);
    let file_limit = raise_file_limit(needed);
    let connections = connections_within(file_limit, wanted);
    if connections < wanted {
        tracing::warn!(
            file_limit,
            connections,
            wanted,
            "the limit on open files is low, so the server accepts fewer connections (see ulimit -n)"
        );
    }
    connections
}

fn connections_within(files: u64, wanted: usize) -> usize {
    let rest = files - OTHER_FILES.min(files / 2);
    usize::try_from(rest).unwrap_or(usize::MAX).min(wanted)
}

/// Tries to raise the soft limit to `needed`. Returns the number of descriptors available.
fn raise_file_limit(needed: u64) -> u64 {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let Some(now) = current.filter(|&now| now < needed) else {
        return needed;
    };
    let raised = maximum.map_or(needed, |most| most.min(needed)).max(now);
    let limit = Rlimit {
        current: Some(raised),
        maximum,
    };
    match setrlimit(Resource::Nofile, limit) {
        Ok(()) => raised,
        Err(error) => {
            tracing::warn!(%error, "cannot raise the limit of open files");
            now
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptors_are_reserved_for_the_engine_before_connections() {
        for (files, wanted, room) in [
            (1 << 20, 20_000, 20_000),
            (20_000, 20_000, 11_808),
            (20_000, 1000, 1000),
            (1024, 1000, 512),
            (OTHER_FILES + 5, 10, 10),
            (0, 10, 0),
        ] {
            assert_eq!(
                connections_within(files, wanted),
                room,
                "{wanted} of {files}"
            );
        }
    }
}
