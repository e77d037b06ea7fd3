//! Handler for `GET /watch`: streams the changes of a key or a prefix as newline-delimited JSON.
//!
//! The stream reads the next events from the shards' logs only after the previous line has been
//! sent. A slow watcher therefore falls behind in the log and holds one line of memory. If it falls
//! behind the retained history, its stream ends with `HISTORY_COMPACTED`.
//!
//! An error before the first line is an ordinary error response. A later error is the last line.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::header::{self, HeaderName, HeaderValue};
use ringwood_api::error::{Code, ProblemBody};
use ringwood_api::json::{Encoding, EntryReply, EventOp, WatchEvent, WatchLine};
use ringwood_env::UnixMillis;
use ringwood_node::Namespace;
use ringwood_service::admission::{Deadline, WaiterPermit};
use ringwood_service::data::{Watch, WatchStep};
use ringwood_service::operations::GuardedStrong;
use ringwood_service::{Caller, RequestContext, ServiceError};
use ringwood_strong::client::WatchCursor;
use ringwood_strong::model::{Change, Event, KeyRange, Previous};

use crate::http::app::App;
use crate::http::handlers::call::Call;
use crate::http::request::json::decode_optional_key;
use crate::http::request::params;
use crate::http::request::query::Query;
use crate::http::request::strong::revision_parameter;
use crate::http::response::json::{self, LazyText};
use crate::http::response::problem::{Problem, Result};
use crate::http::response::records;
use crate::http::response::{FullResponse, entries};
use crate::http::transport::response_body::{NextPart, ResponseBody};

actions! {
    /// Stream the changes of keys
    GET "/v1/namespaces/{ns}/watch" => strong(open),
        "watch" WaitingRead Watch, reply: json_lines::<WatchLine>(),
        query: "key key64 prefix cursor encoding start_revision previous progress",
        reply_headers: "X-Accel-Buffering";
}

/// The longest time between two lines. The lines also reveal a client that has gone.
const HEARTBEAT: Duration = Duration::from_secs(5);
const NDJSON: HeaderValue = HeaderValue::from_static("application/x-ndjson");
/// Unless this header is `no`, nginx holds the lines back until they fill a buffer.
const PROXY_BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");

async fn open(call: &mut Call<'_>, strong: GuardedStrong<'_>) -> Result<FullResponse> {
    let mut watch = Watch::new(range(&mut call.query)?);
    let cursor = call.query.take("cursor")?;
    let cursor = cursor.as_deref().map(str::parse::<WatchCursor>).transpose();
    watch.cursor = cursor.map_err(ServiceError::from)?;
    watch.start_revision = revision_parameter(&mut call.query, "start_revision")?;
    watch.wants_previous = call.query.take_flag("previous")?;
    watch.wants_progress = call.query.take_flag("progress")?;
    let encoding = params::encoding(&mut call.query)?;
    call.query.finish()?;
    let permit = call.app.admit_waiter(call.context.caller.tenant())?;
    let first = strong.watch(&call.context, &mut watch, Duration::ZERO);
    let first = first.await?;
    let watcher = Watcher {
        app: Arc::clone(call.app),
        namespace: Arc::clone(strong.namespace()),
        watch,
        cursor: first.cursor.clone(),
        encoding,
        request_id: call.context.request_id.to_owned(),
        caller: call.context.caller.clone(),
        _permit: permit,
    };
    let line = watcher.line(first, None);
    let line = watcher.app.reserve_body(&watcher.caller, line).await?;
    let mut response = FullResponse::new(line.followed_by(watcher.next_line()));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, NDJSON);
    headers.insert(PROXY_BUFFERING, HeaderValue::from_static("no"));
    Ok(response)
}

/// Decodes the parameters `key`, `key64` and `prefix`. Without them, the range has all keys.
fn range(query: &mut Query<'_>) -> Result<KeyRange> {
    let key64 = decode_optional_key("key", None, query.take("key64")?.as_deref())?;
    let mut take = |name| -> Result<Option<Bytes>> {
        Ok(query.take_bytes(name)?.map(|key| key.into_owned().into()))
    };
    match (take("key")?, key64, take("prefix")?) {
        (None, None, prefix) => Ok(KeyRange::prefix(prefix.unwrap_or_default())),
        (Some(key), None, None) | (None, Some(key), None) => match key.is_empty() {
            true => Err(Problem::new(Code::KeyEmpty, "the key is empty")),
            false => Ok(KeyRange::key(key)),
        },
        _ => {
            let detail = "a watch takes only one of key, key64 and prefix";
            Err(Problem::new(Code::ParameterInvalid, detail))
        }
    }
}

/// The state of a stream between two lines.
struct Watcher {
    app: Arc<App>,
    namespace: Arc<Namespace>,
    watch: Watch,
    /// The position after the events that were passed to the connection.
    cursor: WatchCursor,
    encoding: Encoding,
    request_id: String,
    caller: Caller,
    _permit: WaiterPermit,
}

impl Watcher {
    fn next_line(mut self) -> NextPart {
        Box::pin(async move {
            match self.advance().await {
                Ok(line) => line.followed_by(self.next_line()),
                Err(problem) => {
                    let (code, detail) = (problem.code(), problem.error.detail());
                    self.app.metrics.record_error(None, code);
                    let error = ProblemBody::new(code, detail, None, &self.request_id);
                    let step = WatchStep {
                        events: Vec::new(),
                        cursor: self.cursor.clone(),
                        is_progress: false,
                    };
                    self.line(step, Some(error))
                }
            }
        })
    }

    /// Waits for the next events. The cursor moves only if their line can be sent.
    async fn advance(&mut self) -> Result<ResponseBody> {
        let strong = self.app.service.strong(&self.namespace)?;
        let context = RequestContext {
            caller: &self.caller,
            deadline: Deadline::after(self.app.limits.request_timeout),
            request_id: &self.request_id,
        };
        let step = strong.watch(&context, &mut self.watch, HEARTBEAT).await?;
        let cursor = step.cursor.clone();
        let line = self.line(step, None);
        let line = self.app.reserve_body(&self.caller, line).await?;
        self.cursor = cursor;
        Ok(line)
    }

    fn line(&self, step: WatchStep, error: Option<ProblemBody>) -> ResponseBody {
        let now = self.app.service.now();
        let revision = step.revision().and_then(records::text);
        let events = step.events.into_iter();
        let line = WatchLine {
            events: Vec::from_iter(events.map(|event| describe(event, self.encoding, now))),
            cursor: step.cursor.to_string(),
            revision,
            progress: step.is_progress.then_some(true),
            error,
        };
        let all = line
            .events
            .iter()
            .flat_map(|one| one.previous.iter().chain([&one.entry]));
        let len: usize = all.map(entries::json_len).sum();
        let mut text = json::to_vec(&line, 96 + line.cursor.len() + len);
        text.push(b'\n');
        Bytes::from(text).into()
    }
}

fn describe(event: Event, encoding: Encoding, now: UnixMillis) -> WatchEvent<LazyText> {
    let previous = match event.previous {
        Previous::Absent => None,
        Previous::Record(record) => Some(records::past_entry(&event.key, *record, encoding)),
        Previous::Unknown => {
            let mut entry = EntryReply::of_key(&event.key);
            entry.mark_not_kept();
            Some(entry)
        }
    };
    match event.change {
        Change::Put { record } => WatchEvent {
            op: EventOp::Put,
            entry: records::entry(&event.key, record, encoding, now),
            cause: None,
            previous,
        },
        Change::Delete { cause } => WatchEvent {
            op: EventOp::Delete,
            entry: EntryReply {
                revision: records::text(event.revision),
                ..EntryReply::of_key(&event.key)
            },
            cause: Some(records::cause(cause)),
            previous,
        },
    }
}
