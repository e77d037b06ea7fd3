//! The guarded operations of a change of mode.

use ringwood_api::json::{ModeBody, ModeReply, NamespaceReply, SwapBody};
use ringwood_node::Policy;
use ringwood_service::RequestContext;
use ringwood_service::auth::{Operation, Target};

use super::{Guarded, Pending};
use crate::mode_change::ModeChanges;

guarded!(ModeChanges {
    NamespaceMode: fn prepare(name: &'a str, body: &'a ModeBody) -> ModeReply, Target::namespace(name);
    NamespaceSwap: fn swap(name: &'a str, body: &'a SwapBody) -> NamespaceReply<Policy>,
        Target::namespace(name);
});
