//! Tests of retries, routing and discovery against small mock servers.

mod frozen;
mod large;
mod mock;
mod regions;
mod retries;
mod routing;
mod scans;
