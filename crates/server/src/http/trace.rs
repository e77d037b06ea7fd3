//! The headers `traceparent` and `Ringwood-Trace`, for HTTP requests and gRPC calls.

use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use ringwood_service::trace::{Finished, Trace};

use super::action::Action;
use super::app::App;
use super::request::headers::KnownHeaders;

const BREAKDOWN: HeaderName = HeaderName::from_static("ringwood-trace");
const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");

/// Starts to time a request, if it is one for data. A watch or a lock is slow by design.
#[inline]
pub(crate) fn begin(app: &App, action: Option<&Action>, headers: &KnownHeaders<'_>) -> Trace {
    if !action.is_some_and(Action::is_data) {
        return Trace::NONE;
    }
    let parent = headers
        .traceparent
        .filter(|_| !headers.is_repeated(&TRACEPARENT));
    let wants_breakdown = headers.trace.is_some_and(|value| value == "true");
    app.service
        .tracer()
        .begin(parent.map(HeaderValue::as_bytes), wants_breakdown)
}

/// Ends a slow or traced request, and adds its breakdown to the `response` if the client wants it.
#[cold]
pub(crate) fn finish(app: &App, trace: &Trace, request: &Finished<'_>, response: &mut HeaderMap) {
    if let Some(breakdown) = app.service.finish_trace(trace, request)
        && let Ok(json) = serde_json::to_string(&breakdown)
        && let Ok(value) = HeaderValue::try_from(to_ascii(&json))
    {
        response.insert(BREAKDOWN, value);
    }
}

/// Escapes the characters of compact JSON that a header cannot carry.
fn to_ascii(json: &str) -> String {
    let mut ascii = String::with_capacity(json.len());
    for unit in json.encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte @ b' '..=b'~') => ascii.push(byte.into()),
            _ => ascii += &format!("\\u{unit:04x}"),
        }
    }
    ascii
}

#[cfg(test)]
mod tests {
    #[test]
    fn any_node_name_survives_the_header() {
        let name = "zürich\u{7f}\r\n🌲";
        let header = super::to_ascii(&serde_json::to_string(name).unwrap());
        assert!(header.bytes().all(|byte| byte.is_ascii_graphic()));
        assert_eq!(serde_json::from_str::<String>(&header).unwrap(), name);
    }
}
