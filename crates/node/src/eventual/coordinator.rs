//! One client's request, over the replicas of its keys: a coordinator, which decides, and the bytes, which it
//! does not need to know.
//!
//! How to read it: a [`Coordinate`] is a value that the task of the request owns. Whoever drives it does what
//! its [`Effect`]s say, gives answers back with their [`Tag`], and wakes it at its deadline. Questions to
//! this node itself go to [`Node::serve`](crate::Node::serve), all others over the network. [`WriteOf`] and
//! [`ReadOf`] translate between that and the machines of `ringwood_protocol`; [`ScanOf`] joins what replicas have
//! of a range.

mod batch;
mod key;
mod read;
mod scan;
mod scan_request;
pub(crate) mod sole_replica;
mod state;
mod write;

use bytes::Bytes;
use ringwood_protocol::Time;
use ringwood_protocol::coordinator::{Attempt, Failure, Standing};
use ringwood_types::{Epoch, NamespaceId, NodeId, PartitionId};

use crate::eventual::replica::{PeerReply, PeerRequest};
use crate::node::slow_peers::Work;

pub use batch::{BatchOverReplicas, ReplicatedBatch};
pub(crate) use key::Wanted;
pub use key::{OverReplicas, Replicated};
pub use read::ReadOf;
pub use scan::{Gap, RangeOutcome, RangePage, ScanOf};
pub use scan_request::{PageOverReplicas, ReplicatedPage};
pub use state::KeyState;
pub use write::WriteOf;
pub(crate) use write::Writes;

/// A request on its way to its replicas and back.
pub trait Coordinate {
    /// What the client is told.
    type Outcome;

    /// A replica has answered.
    fn told(&mut self, now: Time, tag: Tag, reply: PeerReply);

    /// What it waited for has not come by its deadline.
    fn wake(&mut self, now: Time);

    /// The replicas of a partition in a later epoch, as [`Effect::Renew`] wanted them.
    fn renewed(&mut self, now: Time, partition: PartitionId, standing: Standing);

    /// The client is gone.
    fn abandoned(&mut self, now: Time);

    /// What it wants done next, in order.
    fn poll_effect(&mut self) -> Option<Effect<Self::Outcome>>;

    /// When to wake it, if nothing happens before. `None` once it is over: what it has asked by then is
    /// still to be carried out.
    fn next_deadline(&self) -> Option<Time>;

    /// Bytes of values that it holds on to.
    fn bytes_held(&self) -> usize;

    /// No answer will come.
    fn failed(&mut self, now: Time, tag: Tag, failure: Failure) {
        self.told(now, tag, PeerReply::Failed(failure));
    }
}

/// Where a key is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    /// In this namespace,
    pub namespace: NamespaceId,
    /// in this partition.
    pub partition: PartitionId,
    /// The key.
    pub key: Bytes,
}

/// Says which question an answer is to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tag {
    to: NodeId,
    attempt: Attempt,
    about: About,
    /// Of a batch: which part of it has asked.
    part: usize,
}

impl Tag {
    const fn new(to: NodeId, attempt: Attempt, about: About) -> Self {
        Self {
            to,
            attempt,
            about,
            part: 0,
        }
    }

    /// What the question asks for.
    #[must_use]
    pub const fn work(&self) -> Work {
        match self.about {
            About::Read | About::Range => Work::Read,
            About::Mint | About::Store | About::Hint | About::Repair => Work::Write,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum About {
    Mint,
    Store,
    Hint,
    Read,
    Repair,
    Range,
}

/// What a request wants done.
#[derive(Debug)]
pub enum Effect<O> {
    /// Ask a replica, which may be this node itself.
    Ask {
        /// This one.
        to: NodeId,
        /// Comes back.
        tag: Tag,
        /// What.
        request: PeerRequest,
    },
    /// The replicas of a later epoch are wanted: [`Coordinate::renewed`].
    Renew {
        /// Of this partition.
        partition: PartitionId,
        /// At least this one.
        epoch: Epoch,
    },
    /// The client's answer, once. What is left to be done goes on behind it.
    Reply(O),
}

impl<O> Effect<O> {
    /// The same, with what the client is told in another form.
    pub(crate) fn map<P>(self, told: impl FnOnce(O) -> P) -> Effect<P> {
        match self {
            Self::Ask { to, tag, request } => Effect::Ask { to, tag, request },
            Self::Renew { partition, epoch } => Effect::Renew { partition, epoch },
            Self::Reply(outcome) => Effect::Reply(told(outcome)),
        }
    }
}
