//! Tests of retries, routing and discovery against small mock servers.

mod large;
mod mock;
mod retries;
mod routing;
