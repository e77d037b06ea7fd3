//! Minimal responses to set changes, and reads of sets that have many removed elements.

use std::ops::Range;

use serde_json::{Value, json};

use crate::Running;
use crate::client::{Answer, Client};

async fn change(client: &mut Client, prefer: &str, body: Value) -> Answer {
    let (headers, body) = ([("Prefer", prefer)], body.to_string());
    client
        .call("POST", "/v1/sets/tags", &headers, body.as_bytes())
        .await
}

#[tokio::test]
async fn minimal_change_does_not_read_the_set() {
    let server = Running::start().await;
    let mut client = Client::connect(server.address).await;
    for body in [json!({"add": ["a", "b"]}), json!({"remove": ["a"]})] {
        let answer = change(&mut client, "return=minimal", body).await;
        assert_eq!((answer.status, answer.body.len()), (204, 0));
        assert_eq!(answer.header("preference-applied"), Some("return=minimal"));
    }
    assert_eq!(server.node.statistics().entries_listed, 0);

    let full = Some("return=representation");
    for (prefer, applied) in [("return=representation", full), ("respond-async", None)] {
        let answer = change(&mut client, prefer, json!({"add": ["c"]})).await;
        assert_eq!(answer.json()["elements"], json!(["b", "c"]));
        assert_eq!(answer.header("preference-applied"), applied);
    }
    assert_eq!(server.node.statistics().entries_listed, 4);

    let invalid = json!({"remove": ["b"], "context": "?"});
    let refused = change(&mut client, "return=minimal", invalid).await;
    assert_eq!(refused.code(), "CONTEXT_INVALID");
    assert_eq!(refused.header("preference-applied"), None);
}

/// The removed elements exceed the work limit of a scan page.
#[tokio::test]
async fn elements_around_many_removed_ones_arrive_with_one_context() {
    let mut config = ringwood_server::ServerConfig::default();
    config.limits.request_timeout = std::time::Duration::from_secs(120);
    let server = Running::with(config).await;
    let mut client = Client::connect(server.address).await;
    let names = |range: Range<u32>| Vec::from_iter(range.map(|number| format!("m{number}")));
    for start in (0..11_000).step_by(1000) {
        let body = json!({"remove": names(start..start + 1000)});
        assert_eq!(
            change(&mut client, "return=minimal", body).await.status,
            204
        );
    }
    assert_eq!(client.get("/v1/sets/tags").await.code(), "KEY_NOT_FOUND");

    let set = change(&mut client, "", json!({"add": ["a", "z"]}))
        .await
        .json();
    assert_eq!(
        (&set["elements"], &set["cursor"]),
        (&json!(["a", "z"]), &Value::Null)
    );
    assert!(set["context"].is_string(), "{set}");
    let removal = json!({"remove": ["a", "z"], "context": set["context"]});
    assert_eq!(
        change(&mut client, "", removal).await.json()["elements"],
        json!([])
    );
}
