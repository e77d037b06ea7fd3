//! Ringwood's front doors: HTTP over one node.
//!
//! How to read it: [`Server`] (in `server`) listens and stops; `connection` serves one stream,
//! `activity` watches for clients that take too long, and `answers` counts what they hold; `router` takes
//! a request to its answer, by the one table of routes in `route`, once `host` knows it for ours
//! and `tokens` its client for a friend; `open_port` keeps strangers from reaching what has neither. The handlers, below it, are `raw` (`/kv/…`), `kv`, `batch` and `namespaces`
//! (`/v1/…`), `admin` (a node's upkeep) and `service` (health, metrics, description); what they have in
//! common is in `call`, `head`, `request`, `body`, `json` and `object`, and `app` is what all connections share. `error` is the one table
//! of everything that can go wrong.
//! `ring` takes requests over the replicas of their keys, where these are on other nodes.
//! `peers` is apart from all that: what nodes ask each other, over connections of their own.
//!
//! No framework: keys are bytes and stand in the path, which routers take for text; and a value in
//! memory must be answered without a detour. What is left is a table (see
//! `docs/decisions/0006-http-without-a-framework.md`).

mod cluster;
mod config;
mod encoding;
#[cfg(fuzzing)]
#[doc(hidden)]
pub mod fuzz;
mod http;
mod net;
mod object;

pub use config::{Limits, ServerConfig};
pub use http::handlers::node::{Damage, TornTail, VerifyReply};
pub use http::request::tokens::{InvalidTokens, Tokens};
pub use http::response::problem::ProblemBody;
pub use http::router::application;
pub use http::transport::connection;
pub use http::transport::response_body::AnswerBody;
pub use http::transport::response_budget::Answers;
pub use net::server::{BindError, Door, Server};
pub use object::{Object, object, objects};
pub use ringwood_service::auth::OpenPort;
pub use ringwood_service::peer as peers;
pub use ringwood_service::runtime::{JoinError, Joining, Member, MemberConfig, Ring};
pub use ringwood_wire::handshake::Secret as PeerSecret;
