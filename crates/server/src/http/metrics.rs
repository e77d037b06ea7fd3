//! The Prometheus metrics of HTTP requests, errors and connections. A gRPC or etcd call counts as the
//! HTTP request that does the same work.
//!
//! Counters are striped by thread, so that recording a request is an uncontended addition. A scrape
//! sums the stripes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use ringwood_env::Striped;
use ringwood_service::telemetry::history::RequestCounts;
use ringwood_service::telemetry::{Histogram, Page};

use crate::http::action::Action;
use ringwood_api::error::Code;

const CODES: usize = Code::ALL.len();
/// 2xx, 3xx, 4xx, 5xx.
const CLASSES: usize = 4;
const GRPC_CODES: usize = tonic::Code::Unauthenticated as usize + 1;

/// The counters of one server.
#[derive(Debug, Default)]
pub(crate) struct Metrics {
    /// The requests of each action, at the position of its index.
    actions: Vec<(&'static Action, Striped<Requests>)>,
    stripes: Striped<Stripe>,
    pub(crate) connections: AtomicUsize,
    pub(crate) connections_refused: AtomicU64,
    pub(crate) etcd: EtcdMetrics,
}

/// The counters of the etcd listener.
#[derive(Debug, Default)]
pub(crate) struct EtcdMetrics {
    calls: Vec<(&'static str, Striped<[AtomicU64; GRPC_CODES]>)>,
    /// Each open stream holds a clone.
    streams: Arc<()>,
}

impl EtcdMetrics {
    pub(crate) fn new(methods: impl Iterator<Item = &'static str>) -> Self {
        Self {
            calls: methods.map(|name| (name, Striped::default())).collect(),
            streams: Arc::default(),
        }
    }

    /// Records a call of the method at the position `method`.
    pub(crate) fn record(&self, method: usize, code: tonic::Code) {
        self.calls[method].1.own()[code as usize].fetch_add(1, Relaxed);
    }

    /// Counts a stream until the result is dropped.
    pub(crate) fn count_stream(&self) -> Arc<()> {
        Arc::clone(&self.streams)
    }

    fn render(&self, page: &mut Page) {
        page.family(
            "ringwood_etcd_requests_total",
            "counter",
            "Calls of etcd's API, by method and gRPC status code. A stream counts at its first response. \
             The HTTP metrics also include these calls.",
        );
        for (method, stripes) in &self.calls {
            for (index, code) in (0..GRPC_CODES).zip((0..).map(tonic::Code::from_i32)) {
                let count: u64 = stripes
                    .all()
                    .map(|one| one[index].load(Relaxed))
                    .iter()
                    .sum();
                if count > 0 || code == tonic::Code::Ok {
                    page.sample("", &format!("method=\"{method}\",code=\"{code:?}\""), count);
                }
            }
        }
        page.single(
            "ringwood_etcd_streams",
            "gauge",
            "Open streams of etcd's API for watches, keep-alives and elections.",
            Arc::strong_count(&self.streams) - 1,
        );
    }
}

#[derive(Debug, Default)]
struct Requests {
    by_class: [AtomicU64; CLASSES],
    latency: Histogram,
}

#[derive(Debug)]
struct Stripe {
    errors: [AtomicU64; CODES],
    grpc_calls: [AtomicU64; GRPC_CODES],
}

impl Default for Stripe {
    fn default() -> Self {
        Self {
            errors: [const { AtomicU64::new(0) }; CODES],
            grpc_calls: [const { AtomicU64::new(0) }; GRPC_CODES],
        }
    }
}

impl Metrics {
    pub(crate) fn new(actions: &'static [Action]) -> Self {
        let actions = actions.iter().map(|action| (action, Striped::default()));
        Self {
            actions: actions.collect(),
            ..Self::default()
        }
    }

    /// Records a completed request.
    pub(crate) fn record_request(&self, action: &Action, status: u16, took: Duration) {
        let stripe = self.actions[action.index].1.own();
        let class = usize::from(status / 100).clamp(2, 5) - 2;
        stripe.by_class[class].fetch_add(1, Relaxed);
        stripe.latency.add(took);
    }

    /// Records an error response. A health check that reports an unready node has not failed.
    pub(crate) fn record_error(&self, action: Option<&Action>, code: Code) {
        if !action.is_some_and(Action::is_health_check) {
            self.stripes.own().errors[code as usize].fetch_add(1, Relaxed);
        }
    }

    /// Records the status with which a gRPC call ended.
    pub(crate) fn record_grpc_status(&self, code: tonic::Code) {
        self.stripes.own().grpc_calls[code as usize].fetch_add(1, Relaxed);
    }

    /// Returns the number of error responses with `code`.
    #[cfg(fuzzing)]
    pub(crate) fn errors(&self, code: Code) -> u64 {
        self.sum(|stripe| &stripe.errors[code as usize])
    }

    /// Returns the totals of data requests and of all errors, for the node's history.
    pub(crate) fn request_counts(&self) -> RequestCounts {
        let mut counts = RequestCounts::default();
        for (action, stripes) in self.actions.iter().filter(|(one, _)| one.is_data()) {
            for stripe in stripes.all() {
                let classes = stripe.by_class.iter();
                let requests: u64 = classes.map(|count| count.load(Relaxed)).sum();
                match action.is_write() {
                    true => counts.writes += requests,
                    false => counts.reads += requests,
                }
                counts.latency.add(&stripe.latency.counts());
            }
        }
        for &code in Code::ALL {
            counts.add_errors(code, self.sum(|stripe| &stripe.errors[code as usize]));
        }
        counts
    }

    fn sum(&self, counter: impl Fn(&Stripe) -> &AtomicU64) -> u64 {
        self.stripes
            .all()
            .into_iter()
            .map(|stripe| counter(stripe).load(Relaxed))
            .sum()
    }

    /// Appends the metrics to `page`.
    pub(crate) fn render(&self, page: &mut Page) {
        page.family(
            "ringwood_http_requests_total",
            "counter",
            "HTTP requests and gRPC calls completed, by operation and status class.",
        );
        for (action, stripes) in &self.actions {
            for class in 0..CLASSES {
                let parts = stripes.all().map(|one| one.by_class[class].load(Relaxed));
                let count: u64 = parts.iter().sum();
                if count > 0 {
                    let labels =
                        format!("operation=\"{}\",status=\"{}xx\"", action.name, class + 2);
                    page.sample("", &labels, count);
                }
            }
        }
        page.family(
            "ringwood_http_request_duration_seconds",
            "histogram",
            "Time from the end of the request head until the response is ready.",
        );
        for (action, stripes) in &self.actions {
            let parts = stripes.all().map(|stripe| &stripe.latency);
            Histogram::render(&parts, &format!("operation=\"{}\"", action.name), page);
        }
        page.family(
            "ringwood_http_errors_total",
            "counter",
            "Error responses, by error code. Health checks are not counted.",
        );
        for &code in Code::ALL {
            let count = self.sum(|stripe| &stripe.errors[code as usize]);
            if count > 0 {
                page.sample("", &format!("code=\"{}\"", code.as_str()), count);
            }
        }
        page.single(
            "ringwood_http_connections",
            "gauge",
            "Open client connections.",
            self.connections.load(Relaxed),
        );
        page.single(
            "ringwood_http_connections_refused_total",
            "counter",
            "Client connections refused because the connection limit was reached.",
            self.connections_refused.load(Relaxed),
        );
        self.render_grpc(page);
        self.etcd.render(page);
    }

    fn render_grpc(&self, page: &mut Page) {
        page.family(
            "ringwood_grpc_calls_total",
            "counter",
            "gRPC calls that the server ended, by status code.",
        );
        for (index, code) in (0..GRPC_CODES).zip((0..).map(tonic::Code::from_i32)) {
            let count = self.sum(|stripe| &stripe.grpc_calls[index]);
            if count > 0 || code == tonic::Code::Ok {
                page.sample("", &format!("code=\"{code:?}\""), count);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::{handlers::ACTIONS, routes::RAW_GET};

    #[test]
    fn health_check_of_an_unready_node_is_no_error() {
        let metrics = Metrics::new(&ACTIONS);
        metrics.record_error(
            ACTIONS.iter().find(|one| one.name == "readyz"),
            Code::Unavailable,
        );
        assert_eq!(metrics.request_counts(), RequestCounts::default());
        metrics.record_error(Some(RAW_GET), Code::Unavailable);
        assert_ne!(metrics.request_counts(), RequestCounts::default());
    }

    #[test]
    fn metrics_page_sums_the_counts_of_all_threads() {
        let metrics = Metrics::new(&ACTIONS);
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| metrics.record_request(RAW_GET, 200, Duration::from_micros(12)));
            }
        });
        metrics.record_error(None, Code::KeyNotFound);
        let mut page = Page::default();
        metrics.render(&mut page);
        let text = page.into_text();
        for line in [
            "ringwood_http_requests_total{operation=\"raw_get\",status=\"2xx\"} 4",
            "ringwood_http_request_duration_seconds_bucket{operation=\"raw_get\",le=\"0.000008\"} 0",
            "ringwood_http_request_duration_seconds_bucket{operation=\"raw_get\",le=\"0.000016\"} 4",
            "ringwood_http_request_duration_seconds_bucket{operation=\"raw_get\",le=\"+Inf\"} 4",
            "ringwood_http_request_duration_seconds_sum{operation=\"raw_get\"} 0.000048",
            "ringwood_http_errors_total{code=\"KEY_NOT_FOUND\"} 1",
        ] {
            assert!(
                text.lines().any(|found| found == line),
                "{line} is missing in\n{text}"
            );
        }
    }
}
