//! Keeps a client in one region, and moves it to another while its own is unreachable.
//!
//! A quorum is a majority within one region, so a read in another region can miss a write that the
//! client has just made. A request therefore leaves the client's region only if no node of that
//! region is up. An error of a live node, a slow response or a full round of attempts is no reason.

use std::sync::Arc;

use ringwood_api::json::RingReply;

use crate::config::Config;
use crate::transport::Endpoint;

/// Returns the region in which the client works, or `None` if all nodes are equally close.
///
/// The configured region comes first. Otherwise the client adopts the region of the first node that
/// describes the ring, and keeps it: a later ring may come from another region during a failover.
/// A region without members is ignored.
pub(super) fn choose(reply: &RingReply, adopted: Option<&str>, config: &Config) -> Option<String> {
    let exists =
        |name: &&str| !name.is_empty() && reply.nodes.iter().any(|one| one.region == *name);
    let candidates = [config.region.as_deref(), adopted, Some(&reply.region)];
    let found = candidates.into_iter().flatten().find(exists);
    found.map(str::to_owned)
}

/// Returns whether all `endpoints` of the client's region have failed. An address that has not been
/// probed yet may still work.
pub(super) fn is_lost(endpoints: &[Arc<Endpoint>]) -> bool {
    endpoints.iter().all(|one| one.has_failed())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn configured_region_precedes_the_adopted_one_and_that_of_the_responding_node() {
        let nodes = ["eu", "us", "ap"].map(|region| json!({ "region": region }));
        let reply = serde_json::from_value(json!({ "region": "eu", "nodes": nodes })).unwrap();
        for (configured, adopted, chosen) in [
            (None, None, "eu"),
            (None, Some("us"), "us"),
            (Some("ap"), Some("us"), "ap"),
            (Some("removed"), Some("removed"), "eu"),
        ] {
            let config = Config {
                region: configured.map(str::to_owned),
                ..Config::default()
            };
            assert_eq!(choose(&reply, adopted, &config).as_deref(), Some(chosen));
        }
        let plain = serde_json::from_value(json!({ "nodes": [{}] })).unwrap();
        assert_eq!(choose(&plain, None, &Config::default()), None);
    }
}
