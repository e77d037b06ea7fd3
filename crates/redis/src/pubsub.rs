//! Publish and subscribe, without I/O.
//!
//! | Module | Subject |
//! |---|---|
//! | `topic` | Messages, subscriptions, and the rule that separates tenants |
//! | `table` | The subscriptions of one node |
//! | `broker` | The state machine that carries subscriptions and messages between nodes |
//! | `emission`, `outbox` | The messages and keyspace events that a program returns with its replies |
//! | `events` | The setting `notify-keyspace-events`, and the channels of keyspace events |

mod broker;
mod emission;
mod events;
mod outbox;
mod table;
mod topic;

pub use broker::{Broker, PeerId, RETRY_PAUSE, Request, Response, Ticket};
pub use emission::Emission;
pub use events::{EventFilter, may_carry_events, revealed_prefix};
pub(crate) use outbox::Outbox;
pub use topic::{Family, Message, Realm, Topic, check_message};
