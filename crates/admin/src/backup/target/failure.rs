//! Turns the errors of `object_store` into short causes that are free of credentials.
//!
//! The library's messages contain whole URLs and response bodies. A URL may have a signature in its
//! query, and an S3 error may repeat the signed request. A cause therefore keeps only the server's
//! address, the status, and the code and message of the response.

use std::error::Error;
use std::io;

use ringwood_backup::StoreError;
use url::Url;

/// The text that precedes an HTTP status in the library's messages. It has no accessor for it.
const STATUS_MARKER: &str = "status code: ";
/// The text that precedes an error that S3 sends in the body of a response with status 200.
const LATE_ERROR_MARKER: &str = "returned error response: ";
/// The addresses from which the library fetches credentials if none are configured.
const METADATA_HOSTS: [&str; 3] = [
    "169.254.169.254",
    "[fd00:ec2::254]",
    "metadata.google.internal",
];
/// The codes with which S3 and STS report a temporary condition under status 400.
const TEMPORARY_CODES: [&str; 3] = ["RequestTimeout", "Throttling", "IDPCommunicationError"];
/// The maximum number of characters in a cause.
const CAUSE_LEN_MAX: usize = 300;
/// Shorter values are not secret, and replacing them would garble messages.
const SECRET_LEN_MIN: usize = 6;

/// Describes an error, and decides whether a retry may succeed.
pub(super) fn classify(error: &object_store::Error, secrets: &[String]) -> StoreError {
    let chain = std::iter::successors(Some(error as &dyn Error), |&one| one.source());
    let root = chain.last().unwrap_or(error);
    let root_kind = root.downcast_ref::<io::Error>().map(io::Error::kind);
    let (cause, is_transient) = describe(&error.to_string(), &root.to_string(), root_kind);
    let cause = redact(&cause, secrets);
    match is_transient {
        true => StoreError::Unavailable(cause),
        false => StoreError::Refused(cause),
    }
}

/// Returns whether an object is missing from a bucket or a directory that exists.
pub(super) fn is_missing_object(error: &object_store::Error) -> bool {
    let text = error.to_string();
    matches!(error, object_store::Error::NotFound { .. })
        && !text.contains("NoSuchBucket")
        && !text.contains("ContainerNotFound")
}

/// Returns whether a read failed because its range lies outside the object.
pub(super) fn is_bad_range(error: &object_store::Error) -> bool {
    let text = error.to_string();
    status(&text).map_or_else(|| text.contains("range"), |(code, _)| code == 416)
}

/// Returns whether a message reports a concurrent operation on the same object. Other causes of
/// status 409, such as an immutable blob, are permanent.
pub(super) fn is_conflict(text: &str) -> bool {
    matches!(
        xml_element(text, "Code"),
        Some("OperationAborted" | "ConditionalRequestConflict")
    )
}

/// Returns the cause, and whether it is transient.
fn describe(text: &str, root: &str, root_kind: Option<io::ErrorKind>) -> (String, bool) {
    // The library omits a URL that contains a credential.
    let request = text.split(STATUS_MARKER).next().unwrap_or(text);
    let mut urls = request.split_whitespace().flat_map(Url::parse);
    let url = urls.find(|url| url.scheme().starts_with("http"));
    let host = url.as_ref().and_then(Url::host_str);
    if host.is_some_and(|host| METADATA_HOSTS.contains(&host)) {
        let cause = "no credentials are configured in the environment of this node, and the \
                     instance metadata service supplied none";
        let is_transient = status(text).is_some_and(|(code, _)| matches!(code, 408 | 429 | 500..));
        return (cause.to_owned(), is_transient);
    }
    let origin = url.as_ref().map(|url| url.origin().ascii_serialization());
    let server = origin.as_deref().unwrap_or("the server");
    if text.contains("redirect without LOCATION") {
        let cause = format!("{server} has no such bucket in this region; set AWS_REGION");
        return (cause, false);
    }
    let (reason, is_transient) = match status(text) {
        Some((400, reason)) => (
            reason,
            xml_element(text, "Code").is_some_and(|code| TEMPORARY_CODES.contains(&code)),
        ),
        Some((409, reason)) => (reason, is_conflict(text)),
        Some((code, reason)) => (reason, matches!(code, 408 | 429 | 500 | 502..=504)),
        None if text.contains(LATE_ERROR_MARKER) => ("with an error", true),
        None if origin.is_some() => return (format!("no response from {server}: {root}"), true),
        None => return (root.to_owned(), !root_kind.is_some_and(needs_operator)),
    };
    let details = ["Code", "Message"]
        .into_iter()
        .filter_map(|tag| xml_element(text, tag));
    let parts: Vec<&str> = std::iter::once(reason).chain(details).collect();
    let cause = format!("{server} responded {}", parts.join(": "));
    (cause, is_transient)
}

fn needs_operator(kind: io::ErrorKind) -> bool {
    use io::ErrorKind::{
        IsADirectory, NotADirectory, PermissionDenied, QuotaExceeded, ReadOnlyFilesystem,
        StorageFull,
    };
    matches!(
        kind,
        StorageFull
            | QuotaExceeded
            | ReadOnlyFilesystem
            | PermissionDenied
            | NotADirectory
            | IsADirectory
    )
}

/// Returns the HTTP status in a message, as a number and as text such as `403 Forbidden`.
fn status(text: &str) -> Option<(u16, &str)> {
    let reason = text.split_once(STATUS_MARKER)?.1.split(':').next()?;
    Some((reason.get(..3)?.parse().ok()?, reason))
}

fn xml_element<'a>(text: &'a str, tag: &str) -> Option<&'a str> {
    let content = text.split_once(&format!("<{tag}>"))?.1.split('<').next()?;
    content.lines().next()
}

/// Removes secrets, the queries of URLs and control characters, and limits the length.
pub(super) fn redact(text: &str, secrets: &[String]) -> String {
    let secrets = secrets
        .iter()
        .filter(|secret| secret.len() >= SECRET_LEN_MIN);
    let text = secrets.fold(text.to_owned(), |text, secret| text.replace(secret, "***"));
    let words = text.split(|one: char| one.is_whitespace() || one.is_control());
    let words = words.filter(|word| !word.is_empty());
    let words = words.map(|word| word.split_once('?').map_or(word, |(before, _)| before));
    let text = words.collect::<Vec<_>>().join(" ");
    text.chars().take(CAUSE_LEN_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(status: &str, body: &str) -> StoreError {
        let url = "http://user:hunter2@127.0.0.1:9/b/k?sig=hunter2";
        failed(url, &format!("non-2xx status code: {status}: {body}"))
    }

    fn failed(url: &str, response: &str) -> StoreError {
        let source = format!("Error performing PUT {url} in 1ms - Server returned {response}");
        let error = object_store::Error::Generic {
            store: "S3",
            source: source.into(),
        };
        classify(&error, &["AKIAEXAMPLE".to_owned()])
    }

    #[test]
    fn cause_has_the_server_and_its_message_but_no_secret() {
        let body = "<Error><Code>InvalidAccessKeyId</Code><Message>AKIAEXAMPLE is \x1b unknown\
                    </Message><CanonicalRequest>x-amz-security-token:hunter2</CanonicalRequest>";
        let cause =
            "http://127.0.0.1:9 responded 403 Forbidden: InvalidAccessKeyId: *** is unknown";
        assert_eq!(
            response("403 Forbidden", body),
            StoreError::Refused(cause.into())
        );
    }

    #[test]
    fn response_is_understood_without_its_url_or_its_status() {
        let body = "<Code>Failed</Code><Detail>hunter2</Detail>";
        assert_eq!(
            failed(
                "REDACTED",
                &format!("non-2xx status code: 403 Forbidden: {body}")
            ),
            StoreError::Refused("the server responded 403 Forbidden: Failed".into())
        );
        assert_eq!(
            failed("http://127.0.0.1:9/b/k", &format!("error response: {body}")),
            StoreError::Unavailable("http://127.0.0.1:9 responded with an error: Failed".into())
        );
    }

    #[test]
    fn only_failures_that_may_pass_are_transient() {
        let is_transient = |error| matches!(error, StoreError::Unavailable(_));
        assert!(is_transient(response("503 Service Unavailable", "")));
        assert!(is_transient(response("429 Too Many Requests", "")));
        let throttled = "non-2xx status code: 429 Too Many Requests: ";
        assert!(is_transient(failed(
            &format!("http://{}/", METADATA_HOSTS[0]),
            throttled
        )));
        assert!(is_transient(response(
            "409 Conflict",
            "<Code>OperationAborted</Code>"
        )));
        assert!(!is_transient(response(
            "409 Conflict",
            "<Code>BlobArchived</Code>"
        )));
        let stalled = "<Code>RequestTimeout</Code>";
        assert!(is_transient(response("400 Bad Request", stalled)));
        assert!(!is_transient(response("400 Bad Request", "")));
        assert!(!is_transient(response("507 Insufficient Storage", "")));
        let full = object_store::Error::Generic {
            store: "LocalFileSystem",
            source: io::Error::from(io::ErrorKind::StorageFull).into(),
        };
        assert!(!is_transient(classify(&full, &[])));
    }
}
