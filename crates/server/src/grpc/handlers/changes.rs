//! Handler for `KvService.ReadChanges`: one page of the change feed.

use std::time::Duration;

use ringwood_node::Scan;
use ringwood_proto::v1 as pb;
use ringwood_service::Result;
use ringwood_service::data::{ChangedState, ChangesRequest, KeyChange};

use super::options::{self, non_empty};
use super::scan::PAGE_LEN;
use super::values;
use crate::grpc::call::Call;
use crate::http::reservations::reserve_page;

pub(in crate::grpc) async fn read(
    call: &Call,
    request: pb::ReadChangesRequest,
) -> Result<pb::ReadChangesResponse> {
    let namespace = call.namespace(&request.namespace)?;
    let request = ChangesRequest {
        wants_rows: false,
        page: Scan {
            prefix: Some(request.prefix).filter(|prefix| !prefix.is_empty()),
            limit: options::page_size(request.page_size, call.app.service.page_entries_max()),
            keys_only: request.keys_only,
            len_max: Some(PAGE_LEN),
            cursor: non_empty(request.cursor),
            ..Scan::default()
        },
        from_all: request.from_all,
        part: ChangesRequest::parse_part(non_empty(request.part.as_str()))?,
        wait: Duration::from_millis(request.wait_ms.into()),
    };
    let context = call.waiting_context(request.wait);
    let reserve = |page: &mut Scan| reserve_page(&call.app, &call.caller, page);
    let page = call.keys(&namespace).changes(&context, request, &reserve);
    let page = page.await?;
    if let Some(reservation) = page.reservation {
        call.hold(reservation);
    }
    Ok(pb::ReadChangesResponse {
        events: page.events.into_iter().map(describe).collect(),
        cursor: page.cursor,
        first_pass: page.is_first_pass,
        caught_up: page.is_caught_up,
        lag_ms: page.lag_ms,
    })
}

fn describe(change: KeyChange) -> pb::KeyChange {
    let mut event = pb::KeyChange {
        key: change.key,
        element: change.element,
        counter: change.counter,
        ..pb::KeyChange::default()
    };
    match change.state {
        ChangedState::Deleted(revision) => {
            event.deleted = true;
            event.revision = revision.get();
        }
        ChangedState::Eventual(entries) => {
            event.context = values::context(entries.first());
            event.values = entries.into_iter().map(values::of_entry).collect();
        }
        ChangedState::Strong(record) => {
            event.revision = record.revision.get();
            event.values = vec![values::of_record(record)];
        }
    }
    event
}
