//! Redis commands in an eventual namespace.

use std::sync::Arc;

use ringwood_node::Namespace;
use ringwood_redis::command::Command;
use ringwood_redis::resp::Reply;

use crate::backend::Backend;
use crate::context::RequestContext;
use crate::error::Result;

pub(super) async fn execute(
    _backend: &Backend,
    _context: &RequestContext<'_>,
    _namespace: &Arc<Namespace>,
    _command: &Command,
) -> Result<Reply> {
    Ok(Reply::error("ERR the namespace is eventual"))
}
