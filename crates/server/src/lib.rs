//! The protocol adapters of a Ringwood node.
//!
//! This crate decodes requests, calls [`ringwood_service::Service`] or [`ringwood_admin::Admin`], and
//! encodes the results. Those two crates implement the operations.
//!
//! - `net` binds the listener, accepts and limits connections, and shuts down gracefully. Its entry
//!   point is [`Server`].
//! - `http` serves HTTP/1.1 and HTTP/2 on a connection: routing, decoding, handlers and OpenAPI.
//! - `grpc` serves the gRPC calls that arrive on those connections.
//! - `resp` serves the Redis protocol on a connection to the second, optional port.
//! - `etcd` serves etcd's API, as gRPC and as JSON, on a further optional port.
//!
//! The server uses `hyper` without a web framework (decision 6). Keys are arbitrary bytes in the
//! path, which routers treat as text, and a cached read must complete without allocating a future.

mod etcd;
mod expiry;
#[cfg(fuzzing)]
#[doc(hidden)]
pub mod fuzz;
mod grpc;
mod http;
mod net;
mod resp;

pub use http::limits::Limits;
pub use http::request::style::ApiStyle;
pub use http::request::tokens::Tokens;
pub use http::router::application;
pub use http::transport::connection;
pub use http::transport::response_body::ResponseBody;
pub use http::transport::response_budget::ResponseBudget;
pub use net::config::ServerConfig;
pub use net::listener::{BindError, BoundListener};
pub use net::server::Server;
pub use ringwood_api::error::ProblemBody;
pub use ringwood_api::json::{Damage, Object, TornTail, VerifyReply, object, objects};
pub use ringwood_service::auth::{ExposedPort, InvalidTokens};
pub use ringwood_service::data::redis::{RespMode, RespOptions, RoleListener};
pub use ringwood_service::peer as peers;
pub use ringwood_service::peer::PeerSecret;
pub use ringwood_service::runtime::{JoinError, Joining, Member, MemberConfig, ReplicationDriver};
