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
