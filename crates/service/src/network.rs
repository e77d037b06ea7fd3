//! Access control by network address: allow-lists, and the proxies whose forwarded addresses count.
//!
//! An accept loop asks its [`AllowList`] about every new connection, before it reads a byte. If an
//! HTTP connection comes from one of the [`TrustedProxies`], each request names its real client in
//! `X-Forwarded-For`. That address goes into the audit log, and must be on the allow-list too.

mod allow_list;
mod cidr;
mod proxies;

pub use allow_list::{AllowList, Port};
pub use cidr::{InvalidNetwork, Networks};
pub use proxies::TrustedProxies;
