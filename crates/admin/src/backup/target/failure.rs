//! Classifies the errors of `object_store`, and turns them into short causes that are free of credentials.
//!
//! The class of an error follows from its type, its HTTP status and the code in the response body. It never
//! follows from a search of the message, which contains names that a user has chosen.
//!
//! The library's messages contain whole URLs and response bodies. A URL may have a signature in its
//! query, and an S3 error may repeat the signed request. A cause therefore keeps only the server's
//! address, the status, and the code and message of the response.

use std::error::Error;
use std::io;

use object_store::RetryError;
use object_store::client::{HttpError, HttpErrorKind};
use ringwood_backup::StoreError;
use url::Url;

/// The addresses from which the library fetches credentials if none are configured.
const METADATA_HOSTS: [&str; 3] = [
    "169.254.169.254",
    "[fd00:ec2::254]",
    "metadata.google.internal",
];
/// The codes with which a store reports that an object does not exist.
const NO_OBJECT_CODES: [&str; 2] = ["NoSuchKey", "BlobNotFound"];
/// The codes with which a store reports that the bucket does not exist.
const NO_BUCKET_CODES: [&str; 2] = ["NoSuchBucket", "ContainerNotFound"];
/// The codes of temporary conditions that have a status from 400 to 499.
const TEMPORARY_CODES: [&str; 12] = [
    // A slow request, or a busy service.
    "RequestTimeout",
    "Throttling",
    "IDPCommunicationError",
    // A concurrent operation on the same object.
    "OperationAborted",
    "ConditionalRequestConflict",
    // An upload in parts has ended. Perhaps it is complete, and the library has repeated its last
    // request because the reply was lost. In Azure, a concurrent upload may have discarded its parts.
    "NoSuchUpload",
    "InvalidBlockList",
    // The body was damaged on its way to the store.
    "IncompleteBody",
    "BadDigest",
    "XAmzContentSHA256Mismatch",
    "CrcMismatch",
    "Md5Mismatch",
];
/// The maximum number of characters in a cause.
const CAUSE_LEN_MAX: usize = 300;
/// Shorter values are not secret, and replacing them would garble messages.
const SECRET_LEN_MIN: usize = 6;

/// The evidence in an error that an object does not exist.
pub(super) enum Absence {
    /// The store itself reports it.
    Certain,
    /// The response is a 404 without the store's code, so a proxy may have sent it.
    Doubtful,
}

/// The last response to a request that has failed.
struct Response<'a> {
    status: u16,
    /// The status as text, such as `403 Forbidden`.
    reason: String,
    body: &'a str,
}

/// Describes an error, and decides whether a retry may succeed.
pub(super) fn classify(error: &object_store::Error, secrets: &[String]) -> StoreError {
    let (cause, is_transient) = match find::<RetryError>(error) {
        Some(request) => describe_request(request),
        None => (root(error).to_string(), !is_permanent(error)),
    };
    let cause = redact(&cause, secrets);
    match is_transient {
        true => StoreError::Unavailable(cause),
        false => StoreError::Refused(cause),
    }
}

/// Returns the evidence that an object is missing from a bucket or a directory that exists.
pub(super) fn absence(error: &object_store::Error) -> Option<Absence> {
    if !matches!(error, object_store::Error::NotFound { .. }) {
        return None;
    }
    match response(error) {
        // This is a directory, or the store's result for one object within a batch of deletes.
        None => Some(Absence::Certain),
        Some(response) if response.has_code(&NO_OBJECT_CODES) => Some(Absence::Certain),
        Some(response) if response.has_code(&NO_BUCKET_CODES) => None,
        Some(_) => Some(Absence::Doubtful),
    }
}

/// Returns whether a read may have failed because its range lies outside the object. The library has no
/// public type for that error of a directory, so this includes every error that no request has caused.
pub(super) fn may_be_bad_range(error: &object_store::Error) -> bool {
    match find::<RetryError>(error) {
        Some(request) => request.status().is_some_and(|status| status == 416),
        None => find::<HttpError>(error).is_none() && absence(error).is_none(),
    }
}

/// Returns whether an error is temporary, although the library does not repeat the request.
pub(super) fn is_worth_repeating(error: &object_store::Error) -> bool {
    response(error).is_some_and(|response| response.is_worth_repeating())
}

impl<'a> Response<'a> {
    fn of(request: &'a RetryError) -> Option<Self> {
        let status = request.status()?;
        Some(Self {
            status: status.as_u16(),
            reason: status.to_string(),
            body: request.body().unwrap_or_default(),
        })
    }

    fn has_code(&self, codes: &[&str]) -> bool {
        xml_element(self.body, "Code").is_some_and(|code| codes.contains(&code))
    }

    fn is_worth_repeating(&self) -> bool {
        let is_foreign = self.status == 404 && xml_element(self.body, "Code").is_none();
        is_foreign || self.has_code(&TEMPORARY_CODES)
    }

    fn is_transient(&self) -> bool {
        match self.status {
            // The server lacks the operation or the HTTP version, or it is full.
            501 | 505 | 507 => false,
            // S3 can report an error in the body of a response with status 200.
            200 | 408 | 429 | 499.. => true,
            _ => self.is_worth_repeating(),
        }
    }

    fn describe(&self, server: &str) -> String {
        let reason = match self.status {
            200 => "with an error",
            _ => &self.reason,
        };
        let details = ["Code", "Message"].map(|tag| xml_element(self.body, tag));
        let parts = Vec::from_iter(std::iter::once(reason).chain(details.into_iter().flatten()));
        format!("{server} responded {}", parts.join(": "))
    }
}

/// Returns the cause of a failed HTTP request, and whether it is transient.
fn describe_request(request: &RetryError) -> (String, bool) {
    // The message begins with "Error performing GET URL". The library omits a URL that contains a credential.
    let text = request.to_string();
    let url = text.split(' ').nth(3).and_then(|url| Url::parse(url).ok());
    let response = Response::of(request);
    let host = url.as_ref().and_then(Url::host_str);
    if host.is_some_and(|host| METADATA_HOSTS.contains(&host)) {
        let cause = "no credentials are configured in the environment of this node, and the \
                     instance metadata service supplied none";
        let is_transient = response.is_some_and(|one| matches!(one.status, 408 | 429 | 500..));
        return (cause.to_owned(), is_transient);
    }
    let origin = url.as_ref().map(|url| url.origin().ascii_serialization());
    let server = origin.as_deref().unwrap_or("the server");
    match (response, find::<HttpError>(request)) {
        (Some(response), _) => (response.describe(server), response.is_transient()),
        (None, Some(error)) => (
            format!("no response from {server}: {}", root(request)),
            error.kind() != HttpErrorKind::InvalidRequest,
        ),
        // Only a redirect without a location has neither a status nor a cause.
        (None, None) => (
            format!("{server} has no such bucket in this region; set AWS_REGION"),
            false,
        ),
    }
}

/// Returns whether an error without a failed HTTP request lasts until an operator acts.
fn is_permanent(error: &object_store::Error) -> bool {
    use object_store::Error::{PermissionDenied, Precondition, Unauthenticated};
    if let Some(error) = find::<io::Error>(error) {
        return needs_operator(error.kind());
    }
    // Google and Azure delete in batches, with a status for each object. For Azure, the library offers
    // that status only at the very end of its message.
    let cause = root(error).to_string();
    let statuses = ["(code: 401)", "(code: 403)", "(code: 409)", "(code: 412)"];
    matches!(
        error,
        PermissionDenied { .. } | Unauthenticated { .. } | Precondition { .. }
    ) || statuses.iter().any(|status| cause.ends_with(status))
}

fn response(error: &object_store::Error) -> Option<Response<'_>> {
    Response::of(find(error)?)
}

/// Returns the first error of type `T` among `error` and its causes.
fn find<'a, T: Error + 'static>(error: &'a (dyn Error + 'static)) -> Option<&'a T> {
    let mut chain = std::iter::successors(Some(error), |&one| one.source());
    chain.find_map(<dyn Error>::downcast_ref::<T>)
}

fn root<'a>(error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    error.source().map_or(error, root)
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

    fn response<'a>(reason: &str, body: &'a str) -> Response<'a> {
        Response {
            status: reason[..3].parse().unwrap(),
            reason: reason.to_owned(),
            body,
        }
    }

    #[test]
    fn cause_has_the_server_and_its_message_but_no_secret() {
        let body = "<Error><Code>InvalidAccessKeyId</Code><Message>AKIAEXAMPLE is \x1b unknown\
                    </Message><CanonicalRequest>x-amz-security-token:hunter2</CanonicalRequest>";
        let cause = response("403 Forbidden", body).describe("http://127.0.0.1:9");
        assert_eq!(
            redact(&cause, &["AKIAEXAMPLE".to_owned()]),
            "http://127.0.0.1:9 responded 403 Forbidden: InvalidAccessKeyId: *** is unknown"
        );
        assert_eq!(
            response("200 OK", "<Code>Failed</Code>").describe("the server"),
            "the server responded with an error: Failed"
        );
    }

    #[test]
    fn only_failures_that_may_pass_are_transient() {
        for (reason, body, is_transient) in [
            ("200 OK", "<Code>InternalError</Code>", true),
            ("400 Bad Request", "<Code>RequestTimeout</Code>", true),
            ("400 Bad Request", "", false),
            ("404 Not Found", "<html>", true),
            ("404 Not Found", "<Code>NoSuchUpload</Code>", true),
            ("404 Not Found", "<Code>NoSuchBucket</Code>", false),
            ("409 Conflict", "<Code>OperationAborted</Code>", true),
            ("409 Conflict", "<Code>BlobArchived</Code>", false),
            ("429 Too Many Requests", "", true),
            ("503 Service Unavailable", "", true),
            ("507 Insufficient Storage", "", false),
        ] {
            let found = response(reason, body).is_transient();
            assert_eq!(found, is_transient, "{reason} {body}");
        }
        let full = object_store::Error::Generic {
            store: "LocalFileSystem",
            source: io::Error::from(io::ErrorKind::StorageFull).into(),
        };
        assert!(matches!(classify(&full, &[]), StoreError::Refused(_)));
    }
}
