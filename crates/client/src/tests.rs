//! Tests of retries, routing and discovery against small mock servers.

mod mock;
mod regions;
mod retries;
mod routing;
