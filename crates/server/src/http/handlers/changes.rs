//! Handler for `POST /changes`: one page of the change feed.
//!
//! The request only reads. It is a `POST` because a cursor can have more bytes than proxies allow in a URL.

use std::time::Duration;

use hyper::StatusCode;
use ringwood_api::json::{
    ChangeEvent, ChangesBody, ChangesFrom, ChangesReply, Encoding, EntryReply, EventOp,
};
use ringwood_env::UnixMillis;
use ringwood_node::Scan;
use ringwood_service::data::{ChangedState, ChangesRequest, KeyChange};

use super::call::Call;
use crate::http::request::json::decode_optional_key;
use crate::http::reservations::reserve_page;
use crate::http::response::entries::{self, ENTRY_OVERHEAD};
use crate::http::response::json::{self, LazyText};
use crate::http::response::problem::Result;
use crate::http::response::{FullResponse, patches, records};
use crate::http::transport::hangup::ends_with_client;

actions! {
    /// Read the next page of the change feed
    POST "/v1/namespaces/{ns}/changes" => read,
        "changes" WaitingRead Changes, body: optional_json::<ChangesBody>(),
        reply: json::<ChangesReply>();
}

const DEFAULT_LIMIT: usize = 1000;

async fn read(call: &mut Call<'_>) -> Result<FullResponse> {
    let namespace = call.namespace()?;
    let _permit = call.app.admit_waiter(call.context.caller.tenant())?;
    let body: ChangesBody = call.arguments().await?;
    let (app, caller) = (call.app, call.context.caller);
    let default_limit = DEFAULT_LIMIT.min(app.service.page_entries_max());
    let wants_rows = body.patches && !body.keys_only;
    let request = ChangesRequest {
        page: Scan {
            prefix: decode_optional_key(
                "prefix",
                body.prefix.as_deref(),
                body.prefix64.as_deref(),
            )?,
            limit: body.limit.unwrap_or(default_limit),
            keys_only: body.keys_only,
            cursor: body.cursor,
            ..Scan::default()
        },
        from_all: body.from == ChangesFrom::All,
        part: ChangesRequest::parse_part(body.part.as_deref())?,
        wait: Duration::from_millis(body.wait_ms),
        wants_rows,
    };
    let reserve = |page: &mut Scan| reserve_page(app, caller, page);
    let page = call
        .keys(&namespace)
        .changes(&call.context, request, &reserve);
    let page = match body.wait_ms {
        0 => page.await?,
        _ => ends_with_client(page).await?,
    };
    let encoding = (!body.keys_only).then_some(body.encoding);
    let events = page.events.into_iter();
    let reply = ChangesReply {
        events: Vec::from_iter(
            events.map(|change| describe(change, encoding, wants_rows, page.now)),
        ),
        cursor: page.cursor,
        first_pass: page.is_first_pass,
        caught_up: page.is_caught_up,
        lag_ms: page.lag_ms,
    };
    let lens = reply.events.iter().map(|one| {
        entries::json_len(&one.entry) + one.patch.as_deref().map_or(0, patches::json_len)
    });
    let len = ENTRY_OVERHEAD + reply.cursor.len() + lens.sum::<usize>();
    let encode = move || json::respond(StatusCode::OK, &reply, len);
    let mut response = app.service.encode_response(&namespace, len, encode).await?;
    if let Some(reservation) = page.reservation {
        response.body_mut().hold(reservation);
    }
    Ok(response)
}

/// Describes a change as a scan describes its key. A read of keys only has no `encoding`.
fn describe(
    change: KeyChange,
    encoding: Option<Encoding>,
    wants_patch: bool,
    now: UnixMillis,
) -> ChangeEvent<LazyText> {
    let key = &change.key;
    let op = match change.state {
        ChangedState::Deleted(_) => EventOp::Delete,
        _ => EventOp::Put,
    };
    let head = match &change.state {
        ChangedState::Strong(record) if wants_patch && record.collection.is_some() => {
            Some(record.clone())
        }
        _ => None,
    };
    let entry = match (change.state, encoding) {
        (ChangedState::Deleted(revision), _) => EntryReply {
            revision: records::text(revision),
            ..EntryReply::of_key(key)
        },
        (ChangedState::Eventual(values), _) => {
            entries::all(key, values, encoding.unwrap_or_default(), now)
        }
        (ChangedState::Strong(record), None) => records::metadata(key, &record),
        (ChangedState::Strong(record), Some(encoding)) => {
            records::versioned(records::entry(key, record, encoding, now))
        }
    };
    let mut event = ChangeEvent {
        op,
        entry,
        element: change.element,
        counter: change.counter,
        patch: None,
        moved: false,
        patch_since: None,
    };
    if let Some(head) = head {
        patches::add_to_event(&mut event, &head, change.rows.map(|rows| *rows));
    }
    event
}
