//! The quota of a strong namespace. Transcripts cover gets, puts, counters, scans and batches.

use super::*;

#[tokio::test]
async fn full_namespace_refuses_puts_and_accepts_deletes() {
    let (_server, mut strong) = standalone(json!({"bytes_max": 1000})).await;
    let (value, mut patience) = ("x".repeat(600), Patience::new());
    for n in 0.. {
        let answer = strong.call("PUT", &format!("/raw/{n}"), &[], &value).await;
        if answer.status != 204 {
            assert_refused(&answer, 507, "QUOTA_EXCEEDED");
            assert_eq!(strong.value(&n.to_string()).await, None);
            break;
        }
        patience.pause().await;
    }
    assert_eq!(strong.delete("/raw/0").await.status, 204);
}
