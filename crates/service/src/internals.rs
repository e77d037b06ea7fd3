//! The parts of the service on which `ringwood-admin` builds its operations.
//!
//! The backend authorizes nothing, so a protocol adapter must not use this module. Clippy refuses
//! calls of [`Service::internals`](crate::Service::internals), which is the only way to the backend.

use std::sync::Arc;

pub use crate::backend::Backend;
use crate::backup::LedgerRegister;
pub use crate::gate::{Gate, Pass, loggable};
pub use crate::guard::{Guard, Risk};
pub use crate::task::{THREAD_KEEP_ALIVE, TaskSet, spawn, spawn_blocking};

/// The state that a service shares with the administration of its node.
pub struct Internals {
    /// The node and its runtime.
    pub backend: Arc<Backend>,
    /// The gate that every operation must pass.
    pub gate: Arc<Gate>,
    /// The ledger of backup jobs.
    pub ledger: Arc<LedgerRegister>,
}
