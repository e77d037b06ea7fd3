//! Rotates the keys of this node's store, and reports on its encryption.

use std::sync::Arc;
use std::time::Duration;

use ringwood_api::error::Code;
use ringwood_api::json::EncryptionState;
use ringwood_service::encryption::MasterKeyFile;
use ringwood_service::internals::{Backend, spawn_blocking};
use ringwood_service::telemetry::{Page, label};
use ringwood_service::{RequestContext, Result, ServiceError};
use tokio::time::sleep;

/// How often the node reads its key file.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);

/// The operations on the encryption of this node's data directory.
#[derive(Clone, Copy)]
pub struct Encryption<'a> {
    backend: &'a Backend,
}

impl<'a> Encryption<'a> {
    pub(crate) fn new(backend: &'a Backend) -> Self {
        Self { backend }
    }

    /// Reads the key file, and makes its first key the master key. The change is durable on return.
    ///
    /// # Errors
    /// `NOT_ENCRYPTED`, `KEY_FILE_INVALID`, or a disk error.
    pub async fn rotate_master_key(self, context: &RequestContext<'_>) -> Result<EncryptionState> {
        let file = Arc::clone(self.backend.master_key_file().ok_or_else(not_encrypted)?);
        let node = self.backend.node.clone();
        let rotate = move || Ok(file.rotate(node.engine()));
        (self.backend.run_blocking(&context.deadline, rotate)).await??;
        describe(self.backend).ok_or_else(not_encrypted)
    }

    /// Creates a data key, and starts to rewrite all files with it in the background. The rewrite
    /// continues after a restart.
    ///
    /// # Errors
    /// `NOT_ENCRYPTED`, `REWRITE_IN_PROGRESS`, or a disk error.
    pub async fn rotate_data_key(self, context: &RequestContext<'_>) -> Result<EncryptionState> {
        describe(self.backend).ok_or_else(not_encrypted)?;
        let node = self.backend.node.clone();
        let rotate = move || Ok(node.engine().rotate_data_key()?);
        self.backend.run_blocking(&context.deadline, rotate).await?;
        describe(self.backend).ok_or_else(not_encrypted)
    }
}

/// Applies changes of the key file until the future is dropped. Returns at once on a plain node.
pub(crate) async fn follow_key_file(backend: &Backend) {
    while let Some(file) = backend.master_key_file() {
        sleep(FOLLOW_INTERVAL).await;
        let (file, node) = (Arc::clone(file), backend.node.clone());
        // The only possible error is a panic, which the panic hook has already reported.
        let _ = spawn_blocking(move || file.follow(node.engine())).await;
    }
}

/// Returns the state of an encrypted node, or `None` for a plain one.
pub(super) fn describe(backend: &Backend) -> Option<EncryptionState> {
    let file = backend.master_key_file().map(Arc::as_ref);
    MasterKeyFile::describe(file, backend.node.engine())
}

pub(super) fn render_metrics(backend: &Backend, page: &mut Page) {
    let state = describe(backend);
    let rewrite = state.as_ref().and_then(|state| state.rewrite.as_ref());
    page.single(
        "ringwood_encryption_enabled",
        "gauge",
        "1 if the node encrypts its data directory. Otherwise the other encryption metrics have no samples.",
        u8::from(state.is_some()),
    );
    page.family(
        "ringwood_encryption_keys_info",
        "gauge",
        "Always 1. The labels are the ids of the master key and of the current data key.",
    );
    if let Some(state) = &state {
        let master = label("master_key", &state.master_key);
        let data = label("data_key", &state.data_key);
        page.sample("", &format!("{master},{data}"), 1);
    }
    let mut gauge = |name, help, value: u64| {
        page.family(name, "gauge", help);
        if state.is_some() {
            page.sample("", "", value);
        }
    };
    gauge(
        "ringwood_encryption_key_file_usable",
        "0 if the key file is unreadable or lacks the master key in use, so that the node could not start again.",
        state.as_ref().is_some_and(|one| one.key_file_usable).into(),
    );
    gauge(
        "ringwood_encryption_plain_files_left",
        "1 until a data directory that is encrypted in place has no plain file left.",
        rewrite.is_some_and(|one| one.has_plain_files).into(),
    );
    gauge(
        "ringwood_encryption_rewrite_running",
        "1 while files are being rewritten with the current data key.",
        rewrite.is_some().into(),
    );
    gauge(
        "ringwood_encryption_rewrite_bytes_left",
        "Size of the files that have yet to be rewritten with the current data key.",
        rewrite.map_or(0, |one| one.bytes.saturating_sub(one.bytes_done)),
    );
    gauge(
        "ringwood_encryption_rewrite_blocked",
        "1 while an error, such as a full disk or a corrupt file, holds up the rewrite.",
        rewrite.is_some_and(|one| one.problem.is_some()).into(),
    );
}

fn not_encrypted() -> ServiceError {
    let detail = "this node is not encrypted; restart it with --encryption-key-file to encrypt it";
    ServiceError::new(Code::NotEncrypted, detail)
}
