//! The per-request information that a protocol adapter passes to every operation.

use crate::admission::Deadline;
use crate::auth::Principal;

/// The caller, time limit and id of one request.
#[derive(Clone, Copy, Debug)]
pub struct RequestContext<'a> {
    /// The identity of the client.
    pub principal: Principal,
    /// The time at which the operation stops waiting and returns an error.
    pub deadline: Deadline,
    /// The id that links log lines to the client's request.
    pub request_id: &'a str,
}
