//! The guarded operations on large values. An upload is a put, and a download continues a get.

use std::sync::Arc;

use ringwood_node::Namespace;

use super::strong::own_write;
use crate::admission::ChunkMemory;
use crate::auth::{Operation, Target};
use crate::context::RequestContext;
use crate::data::{Download, Large, Piece, Upload, Uploaded, ValueSource};
use crate::error::Result;
use crate::gate::Guarded;

#[allow(clippy::missing_errors_doc, reason = "the type documents the errors")]
impl Guarded<'_, Large<'_>> {
    /// Runs [`Large::upload`]. The upload ends with the caller's token.
    pub async fn upload(
        self,
        context: &RequestContext<'_>,
        namespace: &Arc<Namespace>,
        mut upload: Upload,
        source: &mut impl ValueSource,
        memory: ChunkMemory<'_>,
    ) -> Result<Uploaded> {
        let extents = upload.extents();
        let target = Target::namespace(namespace.name()).extents(extents);
        let (large, pass) = self.enter(context, Operation::Put, target)?;
        upload.write = own_write(context, upload.write);
        let authorize = || self.gate().authenticator().check(context.principal());
        let uploaded = large.upload(context, namespace, upload, (source, memory), authorize);
        pass.finish(uploaded.await)
    }

    /// Runs [`Large::next_piece`]. The get that found the value has its line in the audit log, so
    /// only a step that fails adds one.
    pub async fn next_piece(
        self,
        context: &RequestContext<'_>,
        download: &mut Download,
        memory: ChunkMemory<'_>,
    ) -> Result<Option<Piece>> {
        let (namespace, key) = download.subject();
        let target = Target::namespace(namespace.name()).key(&key);
        let large = self.step(context, Operation::Get, target.clone())?;
        let piece = large.next_piece(context, download, memory).await;
        piece.inspect_err(|error| {
            self.gate()
                .log(context, Some(Operation::Get), &target, error)
        })
    }
}
