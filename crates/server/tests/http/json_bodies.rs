//! JSON request bodies as editors and shells save them, and their difference from raw values.

use crate::started;

const JSON: &[(&str, &str)] = &[("Content-Type", "application/json")];

/// Returns `text` with a byte order mark, in UTF-8 and in both forms of UTF-16.
fn saved_forms(text: &str) -> Vec<Vec<u8>> {
    let marked = format!("\u{feff}{text}");
    let little = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let big = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
    vec![marked.into_bytes(), little, big]
}

#[tokio::test]
async fn byte_order_mark_and_utf16_are_accepted() {
    let (_server, mut client) = started().await;
    for body in saved_forms("{\"value\":\"grüße 🌲\",\"encoding\":\"utf-8\"}\r\n") {
        for headers in [JSON, &[]] {
            client.delete("/kv/a").await;
            client.call("PUT", "/v1/kv/a", headers, &body).await;
            let stored = client.get("/v1/kv/a?encoding=utf-8").await.json();
            assert_eq!(stored["value"], "grüße 🌲");
        }
    }
    for (path, text) in [("/v1/batch", r#"{"items":[]}"#), ("/v1/counters/c", "\r\n")] {
        for body in saved_forms(text) {
            assert_eq!(client.call("POST", path, &[], &body).await.status, 200);
        }
    }
}

#[tokio::test]
async fn raw_values_are_stored_byte_for_byte() {
    let (_server, mut client) = started().await;
    for (path, headers, text) in [
        ("/kv/a", JSON, r#"{"value":"aGk="}"#),
        (
            "/v1/kv/a",
            &[("Content-Type", "text/plain")],
            r#"{"value":"aGk="}"#,
        ),
        ("/kv/a", &[], r#"{"value":"5","unit":"kg"}"#),
        ("/v1/kv/a", &[], r#"{"weight":"5","unit":"kg"}"#),
        ("/v1/kv/a", &[], r#"{"text":"5","encoding":"utf8"}"#),
    ] {
        for body in saved_forms(text).into_iter().chain([text.into()]) {
            client.call("PUT", path, headers, &body).await;
            assert_eq!(client.get("/kv/a").await.body, body, "{path} {text}");
        }
    }
}
