//! Extracts the request headers that the server understands, in one pass.
//!
//! A typical request has two headers, and looking up a dozen names would hash each of them. If a
//! header is repeated, its field has the first value, as in a `HeaderMap` lookup, and
//! [`KnownHeaders::further_lines`] returns the others.

use hyper::header::{HeaderMap, HeaderName, HeaderValue};

macro_rules! head {
    ($($(#[$doc:meta])* $field:ident $name:literal,)*) => {
        /// The unparsed values of the headers that the server understands.
        #[derive(Clone, Copy, Default)]
        pub(crate) struct KnownHeaders<'a> {
            $($(#[$doc])* pub(crate) $field: Option<&'a HeaderValue>,)*
            /// All headers, if one of the known ones is repeated.
            pub(crate) with_repeats: Option<&'a HeaderMap>,
            /// All headers, if one of them has a digest of the body or may announce one.
            pub(crate) with_digests: Option<&'a HeaderMap>,
        }

        impl<'a> KnownHeaders<'a> {
            pub(crate) fn of(headers: &'a HeaderMap) -> Self {
                let mut head = Self::default();
                for (name, value) in headers {
                    let place = match name.as_str() {
                        $($name => &mut head.$field,)*
                        "content-digest" | "repr-digest" | "digest" | "content-md5" | "trailer" => {
                            head.with_digests = Some(headers);
                            continue;
                        }
                        _ => continue,
                    };
                    match place {
                        None => *place = Some(value),
                        Some(_) => head.with_repeats = Some(headers),
                    }
                }
                head
            }
        }
    };
}

head! {
    host "host",
    /// Sent by browsers.
    origin "origin",
    fetch_site "sec-fetch-site",
    authorization "authorization",
    request_id "x-request-id",
    consistency "ringwood-consistency",
    /// An alias of `Ringwood-Consistency`.
    consistency_alias "x-consistency-level",
    api_style "ringwood-api-style",
    namespace "ringwood-namespace",
    context "ringwood-context",
    timeout "ringwood-timeout-ms",
    epoch "ringwood-epoch",
    term "ringwood-term",
    trace "ringwood-trace",
    traceparent "traceparent",
    content_type "content-type",
    content_encoding "content-encoding",
    content_range "content-range",
    transfer_encoding "transfer-encoding",
    expect "expect",
    prefer "prefer",
    idempotency_key "idempotency-key",
    range "range",
    if_range "if-range",
    if_match "if-match",
    if_none_match "if-none-match",
    if_unmodified_since "if-unmodified-since",
}

impl<'a> KnownHeaders<'a> {
    /// Returns the values of a known header after the first one.
    pub(crate) fn further_lines(
        &self,
        name: HeaderName,
    ) -> impl Iterator<Item = &'a HeaderValue> + use<'a> {
        let lines = self.with_repeats.map(|all| all.get_all(name));
        lines.into_iter().flatten().skip(1)
    }

    /// Returns whether a known header occurs more than once.
    #[inline]
    pub(crate) fn is_repeated(&self, name: &HeaderName) -> bool {
        self.with_repeats
            .is_some_and(|all| all.get_all(name).iter().nth(1).is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::header;

    #[test]
    fn first_line_of_a_repeated_header_is_used_and_unknown_headers_are_ignored() {
        let mut headers = HeaderMap::new();
        for (name, value) in [
            (header::RANGE, "bytes=0-1"),
            (header::RANGE, "bytes=2-3"),
            (header::ACCEPT, "test"),
            (header::HOST, "here"),
        ] {
            headers.append(name, HeaderValue::from_static(value));
        }
        let head = KnownHeaders::of(&headers);
        assert_eq!(head.range.unwrap(), "bytes=0-1");
        assert_eq!(head.host.unwrap(), "here");
        assert!(head.origin.is_none() && head.if_range.is_none());
        assert!(head.is_repeated(&header::RANGE) && !head.is_repeated(&header::HOST));
        assert!(head.further_lines(header::RANGE).eq(["bytes=2-3"]));
    }
}
