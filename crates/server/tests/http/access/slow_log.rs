//! The entries of the slow log that each token may see.

use super::*;
use crate::slow_log::SLOW_LOG;

#[tokio::test]
async fn token_sees_its_own_requests_or_those_that_it_administers() {
    let secured = Secured::start().await;
    let [mut a, mut b] = [secured.tenant("a").await, secured.tenant("b").await];
    a.put("a/k").await;
    b.put("b/k").await;
    secured.user(ROOT).await.get("/kv/k").await;
    let count = async |user: &mut User| {
        user.get(SLOW_LOG).await.json()["requests"]
            .as_array()
            .unwrap()
            .len()
    };
    assert_eq!([count(&mut a).await, count(&mut b).await], [1, 1]);
    assert_eq!(
        a.get(&format!("{SLOW_LOG}?namespace=default")).await.status,
        403
    );
    for (name, role, scope, visible) in [
        ("monitor", Role::Monitor, None, 3),
        ("owner", Role::Admin, Some((STRONG, "")), 2),
        ("writer", Role::Writer, None, 0),
    ] {
        let mut user = secured.user(&secured.issue(name, role, scope)).await;
        assert_eq!(count(&mut user).await, visible, "{name}");
    }

    let mut root = secured.redis(ROOT).await;
    root.expect(&[("SET k v", "OK"), ("SLOWLOG LEN", "1")])
        .await;
    let mut reader = secured
        .redis(&secured.issue("reader", Role::Reader, None))
        .await;
    reader
        .expect(&[("SLOWLOG LEN", "0"), ("SLOWLOG GET", "[]")])
        .await;
}

#[tokio::test]
async fn trace_2_grpc_call_is_explained_only_with_a_token() {
    let secured = Secured::start().await;
    let mut connection = Http2::connect(secured.server.address).await;
    let (trace_id, key) = ("ab".repeat(16), "k".into());
    let parent = format!("00-{trace_id}-00000000000000cd-00");
    let get = ringwood_proto::v1::GetRequest {
        key,
        ..Default::default()
    }
    .encode_to_vec();
    for token in ["wrong", ROOT] {
        let bearer = format!("Bearer {token}");
        let headers = [
            ("authorization", &*bearer),
            ("traceparent", &*parent),
            ("ringwood-trace", "true"),
        ];
        let response = grpc(
            &mut connection,
            "/ringwood.v1.KvService/Get",
            &headers,
            &get,
        )
        .await;
        assert_eq!(
            response.headers().contains_key("ringwood-trace"),
            token == ROOT
        );
    }
    let log = secured.user(ROOT).await.get(SLOW_LOG).await.json();
    let [logged] = &log["requests"].as_array().unwrap()[..] else {
        panic!("{log}");
    };
    assert!(
        logged["protocol"] == "grpc" && logged["trace_id"] == trace_id,
        "{logged}"
    );
    assert_eq!(logged["namespace"], "default");
}
