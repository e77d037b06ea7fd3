//! [`Audience`]: the subscribers in the cluster, as a running script sees them.

use std::fmt::Debug;

use super::topic::Message;

/// Counts the subscribers for the `PUBLISH` of a script, whose message is sent only after the commit.
pub trait Audience: Debug + Send + Sync {
    /// Returns the number of subscribers that would receive `message` now. If other nodes must be asked
    /// first, it blocks if it `may_wait`, and otherwise returns `None`.
    fn count(&self, message: &Message, may_wait: bool) -> Option<u64>;
}
