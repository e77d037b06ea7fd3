//! The HTTP adapter: decodes requests, calls the service and encodes its results.
//!
//! A request passes through these modules in order:
//!
//! 1. `transport` serves one connection and enforces its timeouts.
//! 2. `router` finds the `action` of the request with `routes`, and checks its host and token.
//! 3. One of the `handlers` decodes it with the helpers in `request` and calls the service.
//! 4. `response` encodes the result or the error, and `router` records it in `metrics`.
//!
//! `app` is the state that all connections share. `reservations` sets memory aside for large
//! responses, `openapi` describes the routes, and `console` serves the files of the console.

pub(crate) mod action;
pub(crate) mod app;
mod console;
pub(crate) mod handlers;
pub(crate) mod limits;
pub(crate) mod metrics;
mod openapi;
pub(crate) mod remote;
pub(crate) mod request;
pub(crate) mod reservations;
pub(crate) mod response;
pub(crate) mod router;
pub(crate) mod routes;
pub(crate) mod trace;
pub(crate) mod transport;
