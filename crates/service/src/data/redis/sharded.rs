//! Redis commands whose keys span shards.

use ringwood_api::error::Code;
use ringwood_redis::command::Command;
use ringwood_redis::resp::{Protocol, Reply};

use crate::context::RequestContext;
use crate::data::strong::{Strong, Watched};
use crate::error::{Result, ServiceError};

pub(super) async fn execute(
    _strong: Strong<'_>,
    _context: &RequestContext<'_>,
    _commands: &[Command],
    _watched: &[Watched],
    _protocol: Protocol,
) -> Result<Option<Vec<Reply>>> {
    let detail = "the keys are in several shards";
    Err(ServiceError::new(Code::TransactionInvalid, detail))
}
