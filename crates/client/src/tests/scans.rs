//! The page sizes of a scan's stream.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use ringwood_api::error::{Code, Outcome};
use serde_json::json;

use super::mock::{Mock, Reply};
use crate::request::Scan;
use crate::{Client, Routing};

/// Returns the `limit` of each request in a scan of seven pages, or 0 if it has none.
async fn limits(limit_max: usize, configure: fn(Scan) -> Scan) -> Vec<usize> {
    let limit = |path: &str| {
        let text = path
            .split(['?', '&'])
            .find_map(|one| one.strip_prefix("limit="));
        text.map_or(0, |text| text.parse::<usize>().unwrap())
    };
    let pages = AtomicUsize::new(1);
    let mock = Mock::start(move |request| {
        if limit(&request.path) > limit_max {
            return Reply::problem(Code::ParameterInvalid, Outcome::NotApplied);
        }
        let page = pages.fetch_add(request.path.contains("/kv").into(), Relaxed);
        Reply::json(&json!({ "items": [], "cursor": (page < 7).then_some("c") }))
    })
    .await;
    let builder = Client::builder([mock.address.clone()]).routing(Routing::Failover);
    let scan = builder.build().unwrap().default_namespace().scan();
    assert!(configure(scan).stream().next().await.is_none());
    let requests = mock.seen(|request| request.path.contains("/kv"));
    requests
        .iter()
        .map(|request| limit(&request.path))
        .collect()
}

#[tokio::test]
async fn pages_double_up_to_the_limit_of_the_client_or_the_server() {
    assert_eq!(
        limits(10_000, |scan| scan).await,
        [0, 200, 400, 800, 1600, 3200, 3200]
    );
    assert_eq!(
        limits(500, |scan| scan).await,
        [0, 200, 400, 800, 400, 400, 400, 400]
    );
    assert_eq!(limits(50, |scan| scan).await, [0, 200, 0, 0, 0, 0, 0, 0]);
}

#[tokio::test]
async fn pages_of_a_given_size_or_of_a_snapshot_do_not_grow() {
    assert_eq!(limits(10_000, |scan| scan.page_size(5)).await, [5; 7]);
    assert_eq!(limits(10_000, Scan::snapshot).await, [0; 7]);
}
