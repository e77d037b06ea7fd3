//! Explains requests: the slow log, the breakdown for a client, and the export of spans.
//!
//! An adapter calls [`Tracer::begin`] when a data request arrives, and puts the resulting tag into
//! the request's deadline. At the end it compares the duration with that tag. Only a request that was
//! slow or traced goes on to collect its [waits](crate::waits) (decision 118).
//!
//! | Module | Subject |
//! |---|---|
//! | `entry` | The record of one request, and the choice of its cause |
//! | `slow_log` | The bounded log, its visibility, and the messages that collect it from peers |
//! | `context` | W3C trace context, and sampling |
//! | `otlp`, `collector` | The export of spans, and its connection |
//!
//! # Invariants
//! - `trace-1`: no record contains a key, a value or the text of an error.
//! - `trace-2`: a request without a valid token leaves no record, and gets no breakdown.

mod collector;
mod context;
mod entry;
mod otlp;
mod slow_log;

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::{Duration, SystemTime};

use ringwood_api::error::Code;
use ringwood_api::json::RequestTrace;
use ringwood_node::Node;
use tokio::time::Instant;

use crate::context::Caller;
use crate::telemetry::{DiskMonitor, Page};
use crate::waits::WaitTag;
use context::TraceContext;
use entry::{Period, Sender, Step};
use otlp::Exporter;
use slow_log::SlowLog;

pub use collector::{OtlpEndpoint, OtlpOptions};
pub use context::Sampler;
pub(crate) use entry::Entry;
pub use slow_log::{SlowLogReport, SlowLogRequest};

/// Waits are recorded from this fraction of the threshold, because several can add up to it.
const FLOOR_DIVISOR: u32 = 4;

/// The settings of the slow log and of the export.
#[derive(Clone, Debug)]
pub struct TraceConfig {
    /// The duration from which a request is logged. The default is 100 ms.
    pub slow_threshold: Duration,
    /// The number of requests that the log keeps. The default is 1,000, and 0 turns the log off.
    pub slow_log_len: usize,
    /// The collector of spans. By default there is none.
    pub otlp_endpoint: Option<OtlpEndpoint>,
    /// One in this many requests without a `traceparent` is exported. The default is 1,000, and 0
    /// exports none of them.
    pub sample_one_in: u32,
    /// A sampler that replaces `sample_one_in`. By default there is none.
    pub sampler: Option<Sampler>,
    /// Attributes of the exported resource. They replace built-in ones, such as `service.name`.
    pub resource: BTreeMap<String, String>,
}

impl Default for TraceConfig {
    fn default() -> Self {
        Self {
            slow_threshold: Duration::from_millis(100),
            slow_log_len: 1000,
            otlp_endpoint: None,
            sample_one_in: 1000,
            sampler: None,
            resource: BTreeMap::new(),
        }
    }
}

/// The slow log and the exporter of one node.
pub struct Tracer {
    node: Node,
    settings: OnceLock<Settings>,
    pub(crate) log: SlowLog,
    /// The origin of the times in entries.
    started: Instant,
}

struct Settings {
    config: TraceConfig,
    floor_ms: u16,
    sampler: Sampler,
    exporter: Option<Exporter>,
}

/// The state that one request keeps for its explanation.
pub struct Trace {
    tag: WaitTag,
    wants_breakdown: bool,
    context: Option<Box<TraceContext>>,
}

/// A request that has its response.
#[derive(Clone, Copy)]
pub struct Finished<'a> {
    /// The sender.
    pub caller: &'a Caller,
    /// The id in logs.
    pub request_id: &'a str,
    /// The name of the operation or of the Redis command.
    pub operation: &'static str,
    /// Whether the request may have written to the log.
    pub is_write: bool,
    /// The time of arrival.
    pub started_at: Instant,
    /// The time from then to the response.
    pub took: Duration,
    /// The error, if the request has failed.
    pub error: Option<Code>,
}

impl Trace {
    /// The state of a request that is never explained, such as a watch.
    pub const NONE: Self = Self {
        tag: WaitTag::NONE,
        wants_breakdown: false,
        context: None,
    };

    /// Returns the tag for the deadline of the request.
    #[inline]
    #[must_use]
    pub fn tag(&self) -> WaitTag {
        self.tag
    }

    /// Returns whether a request of this duration must be passed to
    /// [`Service::finish_trace`](crate::Service::finish_trace).
    #[inline]
    #[must_use]
    pub fn needs_finish(&self, took: Duration) -> bool {
        self.tag.wants(took)
    }
}

impl Tracer {
    pub(crate) fn new(node: Node) -> Self {
        Self {
            node,
            settings: OnceLock::new(),
            log: SlowLog::default(),
            started: Instant::now(),
        }
    }

    /// Replaces the default settings. It has no effect after the first request.
    ///
    /// # Panics
    /// Outside a Tokio runtime, if `config` has a collector.
    pub fn configure(&self, config: TraceConfig) {
        self.settings.get_or_init(|| Settings::new(config));
    }

    /// Starts a data request. An invalid `traceparent` is ignored, as its standard requires.
    #[inline]
    #[must_use]
    pub fn begin(&self, traceparent: Option<&[u8]>, wants_breakdown: bool) -> Trace {
        let settings = self.settings();
        let mut trace = Trace {
            tag: WaitTag::new(settings.floor_ms),
            wants_breakdown,
            context: None,
        };
        if wants_breakdown || traceparent.is_some() || settings.exporter.is_some() {
            settings.sample(&mut trace, traceparent);
        }
        trace
    }

    /// Logs a slow request and exports a sampled one. Returns the breakdown if the client wants it.
    #[cold]
    pub(crate) fn finish(
        &self,
        trace: &Trace,
        request: &Finished<'_>,
        disk: &DiskMonitor,
    ) -> Option<RequestTrace> {
        let Settings {
            config, exporter, ..
        } = self.settings();
        let waits = trace.tag.take();
        // INVARIANT trace-2
        request.caller.principal.role()?;
        let is_slow = request.took >= config.slow_threshold && config.slow_log_len > 0;
        let context = trace.context.as_deref();
        let export = exporter.as_ref().zip(context.filter(|one| one.is_sampled));
        if !is_slow && !trace.wants_breakdown && export.is_none() {
            return None;
        }
        let mut entry = self.entry(request, context);
        let steps = waits.iter().filter_map(|wait| {
            Some(Step {
                kind: wait.kind,
                node: wait.node.unwrap_or(entry.node),
                period: self.period(wait.start, wait.end).overlap(entry.period)?,
                is_unanswered: wait.is_unanswered,
            })
        });
        entry.steps = steps.collect();
        entry.blame_disk(
            entry.node,
            &self.slow_syncs(disk, request.started_at.elapsed()),
        );
        if let Some((exporter, context)) = export {
            exporter.send(*context, entry.unix_us, entry.describe(&self.node));
        }
        let breakdown = trace.wants_breakdown.then(|| entry.describe(&self.node));
        if is_slow {
            self.log.push(entry, config.slow_log_len);
        }
        breakdown
    }

    /// Returns this node's part of the cluster's slow log.
    pub fn report(&self, request: SlowLogRequest, disk: &DiskMonitor) -> SlowLogReport {
        let entries = self.log.newest(request, |_| true);
        SlowLogReport {
            now: micros(self.started.elapsed()),
            entries,
            slow_syncs: self.slow_syncs(disk, Duration::MAX),
        }
    }

    /// Returns the duration from which a request is slow, in microseconds.
    pub fn threshold_us(&self) -> u64 {
        micros(self.settings().config.slow_threshold)
    }

    pub(crate) fn render_metrics(&self, page: &mut Page) {
        page.single(
            "ringwood_slow_requests_total",
            "counter",
            "Requests that were added to the slow log.",
            self.log.total(),
        );
        page.single(
            "ringwood_traces_dropped_total",
            "counter",
            "Sampled requests whose spans did not reach the OTLP collector.",
            self.settings()
                .exporter
                .as_ref()
                .map_or(0, Exporter::dropped),
        );
    }

    #[inline]
    fn settings(&self) -> &Settings {
        self.settings
            .get_or_init(|| Settings::new(TraceConfig::default()))
    }

    /// Describes a request without its steps (INVARIANT trace-1).
    fn entry(&self, request: &Finished<'_>, context: Option<&TraceContext>) -> Entry {
        #[allow(clippy::disallowed_methods, reason = "a span needs microseconds")]
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        Entry {
            serial: 0,
            node: self.node.identity().node,
            unix_us: micros(
                now.unwrap_or_default()
                    .saturating_sub(request.started_at.elapsed()),
            ),
            period: self.period(request.started_at, request.started_at + request.took),
            request_id: request.request_id.to_owned(),
            trace_id: context.map(|context| context.trace_id),
            protocol: request.caller.protocol.name().to_owned(),
            operation: request.operation.to_owned(),
            is_write: request.is_write,
            namespace: request.caller.namespace(),
            token: slow_log::token_of(&request.caller.principal),
            error: request.error.map(|code| code.as_str().to_owned()),
            steps: Vec::new(),
            sender: Sender::of(request.caller),
        }
    }

    fn slow_syncs(&self, disk: &DiskMonitor, within: Duration) -> Vec<Period> {
        let syncs = disk.slow_syncs(within).into_iter().rev();
        syncs
            .map(|sync| self.period(sync.start, sync.end))
            .collect()
    }

    fn period(&self, start: Instant, end: Instant) -> Period {
        Period {
            start: micros(start - self.started),
            end: micros(end - self.started),
        }
    }
}

impl Settings {
    fn new(config: TraceConfig) -> Self {
        let floor_ms = u16::try_from((config.slow_threshold / FLOOR_DIVISOR).as_millis());
        Self {
            floor_ms: match config.slow_log_len {
                0 => u16::MAX,
                _ => floor_ms.unwrap_or(u16::MAX).min(u16::MAX - 1),
            },
            exporter: config
                .otlp_endpoint
                .clone()
                .map(|to| Exporter::start(to, config.resource.clone())),
            sampler: config
                .sampler
                .unwrap_or(Sampler::one_in(config.sample_one_in)),
            config,
        }
    }

    /// Decides whether a request is traced, in which case all its waits are recorded.
    fn sample(&self, trace: &mut Trace, traceparent: Option<&[u8]>) {
        let exports = self.exporter.is_some();
        // The multiplication spreads consecutive numbers, so that a periodic load is sampled evenly.
        let draw = trace.tag.number().wrapping_mul(0x9e37_79b9);
        let is_wanted =
            self.sampler.selects(draw) || trace.wants_breakdown && self.sampler.follows_parent;
        let root = || (exports && is_wanted).then(TraceContext::root);
        let parent = traceparent.and_then(TraceContext::parse);
        let context = parent
            .map(|parent| self.sampler.decide(parent))
            .or_else(root);
        if trace.wants_breakdown || exports && context.is_some_and(|one| one.is_sampled) {
            trace.tag = trace.tag.without_floor();
        }
        trace.context = context.map(Box::new);
    }
}

fn micros(duration: Duration) -> u64 {
    duration.as_micros().try_into().unwrap_or(u64::MAX)
}
