//! The routes for regions, on two nodes that are each a region.

use super::*;

async fn start_in(region: &str, name: &str, join: Option<&Whole>) -> Whole {
    let config = MemberConfig {
        region: region.to_owned(),
        ..config(name, join)
    };
    Whole::with(config, ServerConfig::default()).await
}

#[tokio::test]
async fn cluster_without_regions_reports_none() {
    let node = Whole::start("n1", None).await;
    assert_eq!(node.get("/regions").await, json!([]));
    assert!(node.get("").await.get("regions").is_none());
    assert_eq!(node.get("/settings").await["region_replicas"], json!({}));
    assert_eq!(node.get("/nodes").await["nodes"][0]["region"], "");
}

#[tokio::test]
async fn region_is_added_reported_and_removed() {
    let eu = start_in("eu", "n1", None).await;
    let us = start_in("us", "n2", Some(&eu)).await;
    assert_eq!(us.get("/ring").await["region"], "us");
    assert_eq!(eu.get("/regions").await[1]["state"], "tie_breaker");

    for (body, code) in [
        (json!({"region_replicas": {"ap": 1}}), "REGION_NOT_FOUND"),
        (json!({"region_replicas": {"us": 7}}), "SETTINGS_INVALID"),
        (
            json!({"region_replicas": {"us": 1}, "replicas": 5}),
            "SETTINGS_INVALID",
        ),
    ] {
        assert_eq!(eu.change("settings", body).await.code(), code);
    }
    let change = json!({"region_replicas": {"eu": 1, "us": 1}, "max_lag_seconds": 60});
    let settings = eu.must("settings", change.clone()).await;
    assert_eq!(settings["replicas"], 2);
    assert_eq!(settings["region_replicas"], change["region_replicas"]);
    assert_eq!(settings["max_lag_seconds"], 60);
    eu.until(|now| {
        let us = &now["regions"][1];
        us["state"] == "serving" && us["lag_seconds"].is_number()
    })
    .await;
    let found = eu.get("/where?key=k").await;
    let replicas = found["replicas"].as_array().unwrap();
    assert!(
        replicas
            .iter()
            .any(|one| one["node"] == "n2" && one["region"] == "us")
    );

    let own = us.change("regions/us/remove", json!({})).await;
    assert_eq!(own.code(), "CLUSTER_REFUSED");
    eu.must("regions/us/remove", json!({})).await;
    assert_eq!(
        eu.get("/settings").await["region_replicas"],
        json!({"eu": 1})
    );
}

/// Starts `n1` and `n3` in `eu` and `n2` in `us`, with one replica in each region. The result is in
/// the order of the names.
async fn start_two_regions() -> [Whole; 3] {
    let n1 = start_in("eu", "n1", None).await;
    n1.must("settings", json!({"replicas": 1})).await;
    let n3 = start_in("eu", "n3", Some(&n1)).await;
    let n2 = start_in("us", "n2", Some(&n1)).await;
    n1.must("rebalance", json!({})).await;
    n1.until(|now| now["moves"] == 0).await;
    let replicas = json!({"region_replicas": {"eu": 1, "us": 1}});
    n1.must("settings", replicas).await;
    let is_settled = |now: &Value| {
        let (eu, us) = (&now["regions"][0], &now["regions"][1]);
        us["state"] == "serving" && eu["lag_seconds"] == 0.0 && now["moves"] == 0
    };
    n1.until(is_settled).await;
    n2.until(is_settled).await;
    [n1, n2, n3]
}

/// While `n3` is frozen, the writes of `us` to its partitions exist only on `n2`.
#[tokio::test]
#[ignore = "slow"]
async fn running_region_is_removed_only_after_it_has_shipped_its_writes() {
    let [n1, n2, n3] = start_two_regions().await;
    let paths = Vec::from_iter((0..20).map(|number| format!("/kv/{number}")));
    let frozen = n3.freeze().await;
    let mut us = Client::connect(n2.address).await;
    for path in &paths {
        assert_eq!(us.put(path, b"paid").await.status, 204);
    }
    let refused = n1.change("regions/us/remove", json!({})).await;
    assert_eq!(refused.status, 409, "{}", refused.json());
    assert!(refused.json().to_string().contains("n2 may hold"));

    drop(frozen);
    n1.until(|now| now["regions"][0]["lag_seconds"] == 0.0)
        .await;
    n1.must("regions/us/remove", json!({})).await;
    let mut eu = Client::connect(n1.address).await;
    for path in &paths {
        assert_eq!(eu.get(path).await.status, 200, "{path}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn region_that_is_down_is_removed_without_its_reports() {
    let [n1, n2, _n3] = start_two_regions().await;
    drop(n2);
    n1.until(|now| now["nodes"]["healthy"] == 2).await;
    n1.must("regions/us/remove", json!({})).await;
}

/// `n5` is no replica, so it has nothing to ship. Only its intent can keep the region.
#[tokio::test]
#[ignore = "slow"]
async fn region_is_not_removed_while_a_running_node_holds_an_intent() {
    let n1 = start_in("eu", "n1", None).await;
    let settings = json!({"replicas": 1, "auto_rebalance": false});
    n1.must("settings", settings).await;
    let _n2 = start_in("eu", "n2", Some(&n1)).await;
    let n3 = start_in("us", "n3", Some(&n1)).await;
    let n4 = start_in("us", "n4", Some(&n1)).await;
    let replicas = json!({"region_replicas": {"eu": 1, "us": 2}});
    n1.must("settings", replicas).await;
    let is_settled = |now: &Value| now["regions"][1]["state"] == "serving" && now["moves"] == 0;
    n1.until(is_settled).await;
    let mut eu = Client::connect(n1.address).await;
    eu.create_namespace(&json!({"name": "carts"})).await;
    let n5 = start_in("us", "n5", Some(&n1)).await;
    n5.until(|now| is_settled(now) && now["nodes"]["healthy"] == 5)
        .await;
    // A node refuses intents until it has a floor, and a new cluster's first floor needs every node.
    let until = Instant::now() + PATIENCE;
    while !n5.node.intents().is_enabled() {
        assert!(Instant::now() < until, "n5 has no intent floor");
        sleep(Duration::from_millis(100)).await;
    }

    drop((n3, n4));
    n1.until(|now| now["nodes"]["healthy"] == 3).await;
    let mut us = Client::connect(n5.address).await;
    let path = "/v1/namespaces/carts/raw/ada?sloppy=true&w=1";
    // n5 may learn of the failures later than n1.
    until_success(async || us.put(path, b"milk").await).await;
    let refused = n1.change("regions/us/remove", json!({})).await;
    assert_eq!(refused.status, 409, "{}", refused.json());
    assert!(refused.json().to_string().contains("n5 may hold"));

    // A purge deletes the intents of its namespace.
    let mut eu = Client::connect(n1.address).await;
    assert!(eu.delete("/v1/namespaces/carts?purge=true").await.status < 300);
    until_success(async || n1.change("regions/us/remove", json!({})).await).await;
}

/// Repeats a request until it succeeds.
async fn until_success(mut request: impl AsyncFnMut() -> Answer) {
    let until = Instant::now() + PATIENCE;
    loop {
        let answer = request().await;
        if answer.status < 300 {
            return;
        }
        assert!(Instant::now() < until, "{}", answer.json());
        sleep(Duration::from_millis(100)).await;
    }
}
