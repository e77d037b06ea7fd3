//! Reports the headers that a write outside a strong namespace accepts but cannot honour.
//!
//! Clients and gateways add these headers to every request, so rejecting them would break working
//! programs. The response names them in `Ringwood-Ignored` instead.

use hyper::header::{HeaderName, HeaderValue};

use crate::http::request::headers::KnownHeaders;
use crate::http::response::FullResponse;
use crate::http::routes::Action;

const IGNORED: HeaderName = HeaderName::from_static("ringwood-ignored");

/// The request headers that have no effect.
#[derive(Clone, Copy, Default)]
pub(super) struct Ignored {
    pub(super) idempotency_key: bool,
    pub(super) context: bool,
}

impl Ignored {
    /// Finds the headers for which the write `action` never has a use.
    #[inline]
    pub(super) fn of(action: Action, headers: &KnownHeaders<'_>) -> Self {
        let is_increment = action == Action::CounterIncrement;
        let takes_context =
            || action == Action::SetChange || (action.writes_one_key() && !is_increment);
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

/// Returns the `Idempotency-Key`, unless it is empty or an automatic key of the Rust client.
///
/// That client adds a key to every write in case the namespace is strong, and never repeats it in an
/// eventual one. As the id of an increment, the key would only make the request fail while its actor
/// is down. Released clients do not mark these keys, so the form of the request identifies them.
#[inline]
pub(super) fn chosen_key<'a>(headers: &KnownHeaders<'a>) -> Option<&'a [u8]> {
    let key = headers.idempotency_key?.as_bytes();
    let is_automatic = headers.user_agent.is_none()
        && headers.timeout.is_some()
        && key.len() == 32
        && key.iter().all(u8::is_ascii_hexdigit);
    (!key.is_empty() && !is_automatic).then_some(key)
}
