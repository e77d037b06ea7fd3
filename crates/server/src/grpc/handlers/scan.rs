//! Handler for `KvService.Scan`: reads one page for each message of the stream.
//!
//! Each page is admitted as a request of its own, so a stream whose client reads slowly holds no
//! permit between its pages.

use std::sync::Arc;

use ringwood_node::{Namespace, Scan};
use ringwood_proto::v1 as pb;
use ringwood_service::Result;

use super::options::{self, non_empty};
use super::values;
use crate::grpc::call::Call;
use crate::grpc::message;
use crate::grpc::stream::Source;
use crate::http::reservations::reserve_page;
use crate::http::transport::response_body::ResponseBody;

/// The size of the keys and values after which a page ends. By default, clients reject a message
/// beyond 4 MiB.
pub(super) const PAGE_LEN: usize = 1 << 20;

/// The state of a scan between two pages.
pub(in crate::grpc) struct Scanner {
    namespace: Arc<Namespace>,
    /// The request for the next page.
    scan: Scan,
    options: Option<pb::ReadOptions>,
    snapshot: bool,
    report_large: bool,
    /// The number of entries that the stream may still send.
    remaining: usize,
}

pub(in crate::grpc) fn open(call: &Call, request: pb::ScanRequest) -> Result<Scanner> {
    let page_size_max = call.app.service.page_entries_max();
    Ok(Scanner {
        namespace: call.namespace(&request.namespace)?,
        scan: Scan {
            start: Some(request.start).filter(|start| !start.is_empty()),
            end: request.end,
            prefix: Some(request.prefix).filter(|prefix| !prefix.is_empty()),
            limit: options::page_size(request.page_size, page_size_max),
            reverse: request.reverse,
            keys_only: request.keys_only,
            len_max: Some(PAGE_LEN),
            until: None,
            cursor: non_empty(request.cursor),
        },
        options: request.options,
        snapshot: request.snapshot,
        report_large: request.report_large || request.keys_only,
        remaining: match request.limit {
            0 => usize::MAX,
            limit => usize::try_from(limit).unwrap_or(usize::MAX),
        },
    })
}

impl Source for Scanner {
    async fn next(&mut self, call: &Call) -> Result<Option<ResponseBody>> {
        if self.remaining == 0 {
            return Ok(None);
        }
        let _permit = call.app.admit(call.action(), || call.caller.tenant())?;
        let mut scan = self.scan.clone();
        scan.limit = scan.limit.min(self.remaining);
        let reservation = reserve_page(&call.app, &call.caller, &mut scan);
        let (context, keys) = (call.context(), call.keys(&self.namespace));
        let snapshot = options::strong_only("snapshot", self.snapshot, || Ok(true));
        let page = keys.scan(&context, scan, options::read(self.options)?, snapshot);
        let page = values::page(call.app.service.unless_stopping(page).await??);
        if !self.report_large {
            (page.entries.iter()).try_for_each(|entry| values::reject_large(&entry.values))?;
        }
        self.remaining = match page.cursor {
            Some(_) => self.remaining.saturating_sub(page.entries.len()),
            None => 0,
        };
        let mut message = message::encode(&page);
        self.scan.cursor = page.cursor;
        if let Some(reservation) = reservation {
            message.hold(reservation);
        }
        Ok(Some(message))
    }
}
