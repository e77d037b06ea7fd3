//! The defaults that follow the machine: its cores, and its limit on open files.

use std::num::NonZeroUsize;
use std::thread::available_parallelism;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::{DEFAULT, Loaded};

/// Each background thread needs this much of the memory budget for its buffers, in bytes.
const BUDGET_PER_THREAD: usize = 128 << 20;
const BACKGROUND_THREADS_MAX: usize = 16;
/// The descriptors for everything but tables and client connections.
const OTHER_FILES: usize = 4096;
/// The usual hard limit on open files. It also stands in for a missing limit.
const FILES_MAX: u64 = 1 << 20;

/// The resources that this process may use.
#[derive(Clone, Copy, Debug)]
pub(in crate::config) struct Machine {
    pub(in crate::config) cores: usize,
    /// The hard limit on open files.
    pub(in crate::config) files: usize,
}

impl Machine {
    pub(super) fn current() -> Self {
        let files = getrlimit(Resource::Nofile).maximum.unwrap_or(FILES_MAX);
        Self {
            cores: available_parallelism().map_or(1, NonZeroUsize::get),
            files: usize::try_from(files.min(FILES_MAX)).unwrap_or(usize::MAX),
        }
    }
}

impl Loaded {
    /// Raises the defaults of `storage.background_threads` and `storage.open_tables_max`, as far as
    /// `machine` allows.
    pub(in crate::config) fn fit_to(&mut self, machine: Machine) {
        if self.origin("storage.background_threads") == DEFAULT {
            let cores =
                NonZeroUsize::new(self.raw.threads).map_or(machine.cores, NonZeroUsize::get);
            let storage = &mut self.raw.storage;
            storage.background_threads = (cores.min(machine.cores) / 2)
                .min(storage.memory_budget.len() / BUDGET_PER_THREAD)
                .clamp(storage.background_threads, BACKGROUND_THREADS_MAX);
        }
        if self.origin("storage.open_tables_max") == DEFAULT {
            // The engine opens only the files that exist, and closes some if they exceed their share
            // of its memory. It never takes more than half of the descriptors.
            let others = self.raw.limits.connections.saturating_add(OTHER_FILES);
            let spare = machine.files.saturating_sub(others).min(machine.files / 2);
            let storage = &mut self.raw.storage;
            storage.open_tables_max = storage.open_tables_max.max(spare);
        }
    }
}

/// Raises the soft limit on open files to the hard limit. The engine reads the limit when it opens.
pub(crate) fn raise_file_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let current = current.map(|current| current.max(maximum.unwrap_or(FILES_MAX)));
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current, maximum }) {
        // The server then asks for what its connections need, and warns if that fails too.
        tracing::debug!(%error, "cannot raise the limit on open files to its maximum");
    }
}
