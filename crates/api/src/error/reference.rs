//! Generates `docs/reference/errors.md` from the table of error codes and checks that it is current.

use std::fmt::Write;
use std::path::Path;

use super::Code;

const INTRODUCTION: &str = r#"<!-- Generated from crates/api/src/error/code.rs. Update it with `RINGWOOD_UPDATE_DOCS=1 cargo test -p ringwood-api`. -->

# Error codes

An error response has the content type `application/problem+json` (RFC 9457):

```json
{"type":"urn:ringwood:problem:KEY_NOT_FOUND","title":"Key not found","status":404,
 "detail":"the key has no value","code":"KEY_NOT_FOUND","retryable":false,"request_id":"019c3a8f00000001"}
```

| Field | Meaning |
|---|---|
| `code` | One of the codes below. Codes are stable, so programs should match on this field. |
| `title` | A summary of the code. The wording may change. |
| `detail` | The cause of this error. The wording may change. |
| `retryable` | Whether the same request may succeed later. If so, the response may have a `Retry-After` header, in seconds. |
| `request_id` | The id in the `X-Request-Id` header and in the server log. |
| `outcome` | Only for writes: whether the write took effect. |
| `parameter` | Optional: the query parameter or the field that was rejected. |
| `reason` | Optional: a stable name for the cause, where a code has several. `needs_strong`, `needs_eventual`, `needs_counters` and `needs_sets` name the namespace that the request needs. `stores_sets` rejects a plain value in a namespace of sets. `keeps_versions` means that past versions count towards a full quota. `awaits_init` means that an empty node waits for another node or for `ringwood init`. Later releases may add names. |

A request that is not valid HTTP gets status 400, 414 or 431 without a body.

## Write outcomes

| Outcome | Meaning |
|---|---|
| `not_applied` | The write changed nothing and will not take effect later. |
| `applied` | The write took effect, and a later step of the request failed. |
| `unknown` | The write may have taken effect, or may still take effect later. Read the key before you write again, and retry only if it is safe for both writes to take effect. |

## Codes

| Code | Status | Retryable | Meaning |
|---|---|---|---|
"#;

fn render() -> String {
    let mut page = INTRODUCTION.to_owned();
    for code in Code::ALL {
        let (name, status, meaning) = (code.as_str(), code.status(), code.meaning());
        let retryable = if code.retryable() { "yes" } else { "no" };
        writeln!(page, "| `{name}` | {status} | {retryable} | {meaning} |").unwrap();
    }
    page
}

#[test]
#[allow(clippy::disallowed_methods, reason = "the page is a source file")]
fn error_reference_matches_the_code_table() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/errors.md");
    if std::env::var_os("RINGWOOD_UPDATE_DOCS").is_some_and(|value| value == "1") {
        std::fs::write(&path, render()).unwrap();
    }
    assert!(
        std::fs::read_to_string(&path).unwrap() == render(),
        "docs/reference/errors.md is stale; run this test with RINGWOOD_UPDATE_DOCS=1"
    );
}
