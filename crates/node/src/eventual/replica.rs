//! This node as one of the replicas of a partition: what coordinators ask of it.
//!
//! How to read it: `message` is what is asked and answered, `serve` is how, and `range` where it is about more
//! than a key; `encode` is how it travels.

mod encode;
mod message;
mod range;
mod serve;

pub use message::{
    Found, GroupRequest, Keep, KeyRequest, Marked, Payload, PeerReply, PeerRequest, RangePart,
    RangeRequest, ReplicaRequest, WriteGroup,
};
pub use serve::{Deferred, Serving};
