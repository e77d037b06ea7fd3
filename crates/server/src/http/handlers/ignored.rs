//! Reports the headers that a write outside a strong namespace accepts but cannot honour.
//!
//! Clients and gateways add these headers to every request, so rejecting them would break working
//! programs. The response names them in `Ringwood-Ignored` instead.

use hyper::header::{HeaderName, HeaderValue};
use ringwood_service::auth::Operation;

use super::call::Call;
use crate::http::request::headers::KnownHeaders;
use crate::http::response::FullResponse;

const IGNORED: HeaderName = HeaderName::from_static("ringwood-ignored");
/// Marks an idempotency key that is meant only for a strong namespace.
const AUTOMATIC_PREFIX: &[u8] = b"rw-auto:";

/// The request headers that have no effect.
#[derive(Clone, Copy, Default)]
pub(super) struct Ignored {
    pub(super) idempotency_key: bool,
    pub(super) context: bool,
}

impl Ignored {
    /// Finds the headers for which the route of `call` has no use outside a strong namespace.
    #[inline]
    pub(super) fn of(call: &Call<'_>) -> Self {
        let (action, headers) = (call.route.action, call.headers);
        if call.is_read() {
            return Self::default();
        }
        let is_increment = action.operation == Operation::CounterIncrement;
        let takes_context = || {
            matches!(
                action.operation,
                Operation::SetChange | Operation::SetDelete
            ) || (action.writes_one_key() && !is_increment)
        };
        Self {
            idempotency_key: chosen_key(headers).is_some() && !is_increment,
            context: headers.context.is_some() && !takes_context(),
        }
    }

    /// Names the headers in `response`.
    #[inline]
    pub(super) fn report(self, response: &mut FullResponse) {
        let mut add = |name| {
            response
                .headers_mut()
                .append(IGNORED, HeaderValue::from_static(name))
        };
        if self.idempotency_key {
            add("Idempotency-Key");
        }
        if self.context {
            add("Ringwood-Context");
        }
    }
}

/// Returns the `Idempotency-Key`, unless it is empty or marked as automatic.
///
/// The Rust client adds a key to every write in case the namespace is strong, and never repeats it in
/// an eventual one. As the id of an increment, the key would only make the request fail while its actor
/// is down.
#[inline]
pub(super) fn chosen_key<'a>(headers: &KnownHeaders<'a>) -> Option<&'a [u8]> {
    let key = headers.idempotency_key?.as_bytes();
    (!key.is_empty() && !key.starts_with(AUTOMATIC_PREFIX)).then_some(key)
}
