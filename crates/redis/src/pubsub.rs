//! Publish and subscribe, without I/O.
//!
//! | Module | Subject |
//! |---|---|
//! | `topic` | Messages, subscriptions, and the rule that separates tenants |
//! | `table` | The subscriptions of one node |
//! | `broker` | The state machine that carries subscriptions and messages between nodes |
//! | `emission`, `outbox` | The messages and keyspace events that a program returns with its replies |
//! | `push`, `query` | The frames that subscribers receive; the command `PUBSUB` |
//! | `events` | The setting `notify-keyspace-events`, and the channels of keyspace events |

mod audience;
mod broker;
mod emission;
mod events;
mod outbox;
mod push;
mod query;
mod table;
mod topic;

pub use audience::Audience;
pub use broker::{Broker, PeerId, RETRY_PAUSE, Request, Response, Ticket};
pub use emission::Emission;
pub use events::{EventFilter, revealed_prefix};
pub(crate) use outbox::Outbox;
pub use push::{
    INVALIDATION_CHANNEL, encode_broken_redirect, encode_confirmation, encode_delivery,
    encode_invalidation, push_marker,
};
pub use query::Query;
pub use topic::{Family, Message, Realm, Topic, check_message};
