//! The keys that both regions write during the cut, one for each conflict policy.

use anyhow::{Result, ensure};
use ureq::Body;
use ureq::http::Response;

use super::Region;
use super::client::until_equal;
use crate::http::{agent, ask};

const LWW: &str = "/kv/conflict";
const SIBLINGS: &str = "/v1/namespaces/siblings/raw/conflict";
const COUNTER: &str = "/v1/counters/conflict";

/// Creates the namespace of the counter, which is impossible without the metadata majority.
pub(super) fn prepare(region: &Region) -> Result<()> {
    increment(&region.urls[0])
}

/// Writes each key in the first region, and then in the second.
pub(super) fn write(regions: &[Region]) -> Result<()> {
    for Region { name, urls } in regions {
        for path in [LWW, SIBLINGS] {
            succeeded(agent().put(format!("{}{path}", urls[0])).send(*name)?)?;
        }
        increment(&urls[0])?;
    }
    Ok(())
}

/// Checks that the later write won, that both siblings stayed, and that the increments add up.
pub(super) fn check(regions: &[Region; 2]) -> Result<()> {
    let url = &regions[0].urls[0];
    until_equal(url, "default", "conflict")?;
    until_equal(url, "counters", "conflict")?;
    let replica = until_equal(url, "siblings", "conflict")?;
    ensure!(replica["siblings"] == 2, "a sibling is lost: {replica}");
    for Region { name, urls } in regions {
        let winner = succeeded(agent().get(format!("{}{LWW}", urls[0])).call()?)?;
        ensure!(winner == regions[1].name, "{name} has the earlier write");
        let counter = ask(&urls[0], COUNTER)?;
        ensure!(counter["value"] == 3, "{name} counts {counter}, not 3");
    }
    Ok(())
}

fn increment(url: &str) -> Result<()> {
    let request = agent().post(format!("{url}{COUNTER}"));
    succeeded(request.content_type("application/json").send("{}")?).map(drop)
}

/// Returns the body of a successful response.
pub(super) fn succeeded(mut response: Response<Body>) -> Result<String> {
    let body = response.body_mut().read_to_string()?;
    ensure!(response.status().is_success(), "a request failed: {body}");
    Ok(body)
}
