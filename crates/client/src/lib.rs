//! The Rust client of Ringwood, a distributed key-value store.
//!
//! ```no_run
//! # async fn example() -> ringwood_client::Result<()> {
//! let client = ringwood_client::Client::connect("localhost:7400").await?;
//! // Created with `ringwood namespace create app --mode strong`.
//! let kv = client.namespace("app");
//! kv.put("greeting", "hello").await?;
//! let entry = kv.get("greeting").await?;
//! assert_eq!(entry.unwrap().value, "hello");
//! # Ok(())
//! # }
//! ```
//!
//! A [`Client`] holds the connections, and a [`Namespace`] starts the operations on data. Most
//! operations return a [`request`] whose options you can set before you await it. The client is
//! async on Tokio, and [`blocking`] makes every operation available to other code.
//!
//! # Routing
//!
//! The client discovers the cluster from one address, and sends each request straight to a node that
//! stores its key. If it cannot reach the nodes, it keeps using the addresses that it was given,
//! which may be load balancers. See [`Routing`].
//!
//! In a cluster with several regions, the client stays in one region and uses another only while its
//! own is unreachable. See [`ClientBuilder::region`].
//!
//! # TLS
//!
//! An `https://` address turns on TLS for all connections, and the server's certificate is verified
//! against the CAs of the operating system. [`ClientBuilder::ca_cert`] trusts a private CA instead.
//! [`ClientBuilder::client_cert_files`] identifies the client by a certificate.
//!
//! # Retries
//!
//! All attempts of an operation share one timeout. The client retries a read after any transient
//! error, and also sends a slow read to a second node. It repeats a write only in these cases:
//!
//! - The write certainly had no effect, for example because no connection could be opened.
//! - The namespace is strong, and so recognizes the write by its automatic idempotency key.
//! - You have declared the write [idempotent](request::Put::idempotent).
//!
//! Otherwise the write fails, and [`Error::outcome`] is [`Outcome::Unknown`].
//!
//! # Large values
//!
//! [`Namespace::put_stream`] and [`Namespace::get_stream`] transfer values of any size with little
//! memory. Scans, batches, transactions and watches report only the
//! [size](Entry::omitted_size) of a large value.
//!
//! # Compatibility
//!
//! The client works with servers of release 0.19.0 and later, and ignores fields that it does not
//! know. The API exposes types of `bytes` 1, `serde` 1, the
//! `Stream` trait of `futures` 0.3 and the `AsyncRead` trait of `tokio` 1.

pub mod admin;
pub mod blocking;
mod cache;
mod client;
mod config;
mod error;
mod executor;
mod model;
mod namespace;
pub mod request;
mod routing;
mod scope;
#[cfg(test)]
mod tests;
mod time;
mod transport;
#[cfg(feature = "unstable-admin")]
pub mod unstable_admin;

pub use bytes::Bytes;
// `Code` is non-exhaustive, and `Outcome` is complete by its definition.
pub use ringwood_api::error::{Code, Outcome};

pub use client::{Client, ClientBuilder};
pub use config::Routing;
pub use error::{Error, ErrorKind, Result};
pub use model::{CausalContext, Consistency, Entry, LeaseId, PastTime, Siblings, Written};
pub use namespace::Namespace;
pub use request::Method;
