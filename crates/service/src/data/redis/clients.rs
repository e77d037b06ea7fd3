//! The open Redis connections of a node, and the metrics of the listener.

mod monitors;
mod statistics;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ringwood_api::error::Code;
use ringwood_env::Striped;
use ringwood_node::Node;
use ringwood_redis::discovery::Mode;
use ringwood_redis::session::{ClientInfo, ProcessFacts, ServerFacts, Traffic};
use tokio::time::{Instant, sleep};

use crate::telemetry::history::RequestCounts;
use crate::telemetry::{Histogram, Page, process_metrics};

/// The registry of connections, and their counters.
#[derive(Default)]
pub(super) struct Clients {
    open: Mutex<BTreeMap<u64, ClientInfo>>,
    accepted: AtomicU64,
    last_id: AtomicU64,
    pub(super) refused: AtomicU64,
    pub(super) dropped: AtomicU64,
    pub(super) blocked: AtomicUsize,
    pub(super) monitors: monitors::Monitors,
    pub(super) statistics: statistics::Statistics,
    stripes: Striped<Stripe>,
    /// The traffic of the latest whole second.
    rates: Mutex<Traffic>,
    errors: Mutex<BTreeMap<&'static str, u64>>,
}

#[derive(Default)]
struct Stripe {
    commands: AtomicU64,
    input_bytes: AtomicU64,
    output_bytes: AtomicU64,
    /// Indexed by whether the batch is a pipeline of data commands.
    latency: [Histogram; 2],
}

impl Clients {
    /// Adds a connection with a new id.
    pub(super) fn register(
        &self,
        address: SocketAddr,
        local_address: SocketAddr,
        mode: Mode,
        node: &Node,
    ) -> ClientInfo {
        // Members count from different numbers. `REDIRECT` to a connection of another node then fails,
        // instead of choosing an unrelated connection of this one.
        if node.view().is_some_and(|view| view.nodes().len() > 1) {
            self.last_id
                .fetch_max(node.identity().node.get() % 10_007 * 100_000, Relaxed);
        }
        self.accepted.fetch_add(1, Relaxed);
        let id = self.last_id.fetch_add(1, Relaxed) + 1;
        let client =
            ClientInfo::new(id, address.to_string(), node.now()).accepted_at(local_address, mode);
        self.update(&client);
        client
    }

    pub(super) fn update(&self, client: &ClientInfo) {
        lock(&self.open).insert(client.id(), client.clone());
    }

    pub(super) fn remove(&self, client: &ClientInfo) {
        lock(&self.open).remove(&client.id());
    }

    pub(super) fn list(&self) -> Vec<ClientInfo> {
        lock(&self.open).values().cloned().collect()
    }

    /// Records a batch of `commands` that ran together.
    pub(super) fn count_batch(&self, commands: usize, is_data: bool, took: Duration) {
        let stripe = self.stripes.own();
        stripe.commands.fetch_add(commands as u64, Relaxed);
        stripe.latency[usize::from(is_data)].add(took);
    }

    #[inline]
    pub(super) fn count_input(&self, len: usize) {
        self.stripes
            .own()
            .input_bytes
            .fetch_add(len as u64, Relaxed);
    }

    #[inline]
    pub(super) fn count_output(&self, len: usize) {
        self.stripes
            .own()
            .output_bytes
            .fetch_add(len as u64, Relaxed);
    }

    /// Updates the rates once a second. The future never completes.
    pub(super) async fn sample_traffic(&self) {
        loop {
            let started = Instant::now();
            let before = self.traffic();
            sleep(Duration::from_secs(1)).await;
            let after = self.traffic();
            let millis = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
            let rate = |count: u64| (count * 1000).div_ceil(millis.max(1));
            *lock(&self.rates) = Traffic {
                commands: rate(after.commands - before.commands),
                input_bytes: rate(after.input_bytes - before.input_bytes),
                output_bytes: rate(after.output_bytes - before.output_bytes),
            };
        }
    }

    fn traffic(&self) -> Traffic {
        let mut total = Traffic::default();
        for stripe in self.stripes.all() {
            total.commands += stripe.commands.load(Relaxed);
            total.input_bytes += stripe.input_bytes.load(Relaxed);
            total.output_bytes += stripe.output_bytes.load(Relaxed);
        }
        total
    }

    /// Records a request that the store or the admission control failed.
    pub(super) fn count_error(&self, code: Code) {
        *lock(&self.errors).entry(code.as_str()).or_default() += 1;
    }

    /// Returns the figures that this registry knows.
    pub(super) fn facts(&self) -> ServerFacts {
        ServerFacts {
            clients: lock(&self.open).len(),
            blocked_clients: self.blocked.load(Relaxed),
            connections: self.accepted.load(Relaxed),
            refused_connections: self.refused.load(Relaxed),
            traffic: self.traffic(),
            rates: *lock(&self.rates),
            ..ServerFacts::default()
        }
    }

    /// Adds the commands, the durations of data commands and the errors to `counts`.
    pub(super) fn add_to(&self, counts: &mut RequestCounts) {
        for stripe in self.stripes.all() {
            counts.redis_commands += stripe.commands.load(Relaxed);
            counts
                .latency
                .add(&stripe.latency[usize::from(true)].counts());
        }
        for (&name, &count) in lock(&self.errors).iter() {
            counts.add_errors(Code::from_name(name).unwrap_or(Code::Internal), count);
        }
    }

    pub(super) fn render(&self, page: &mut Page) {
        let facts = self.facts();
        page.single(
            "ringwood_resp_connections",
            "gauge",
            "Open connections of Redis clients.",
            facts.clients,
        );
        page.single(
            "ringwood_resp_connections_blocked",
            "gauge",
            "Redis connections that wait in a blocking command.",
            facts.blocked_clients,
        );
        page.single(
            "ringwood_resp_connections_refused_total",
            "counter",
            "Redis connections refused because the connection limit was reached.",
            facts.refused_connections,
        );
        page.single(
            "ringwood_resp_connections_dropped_total",
            "counter",
            "Redis connections closed for a protocol error, a timeout or a lack of memory.",
            self.dropped.load(Relaxed),
        );
        page.single(
            "ringwood_resp_commands_total",
            "counter",
            "Redis commands received.",
            facts.traffic.commands,
        );
        self.render_requests(page);
    }

    fn render_requests(&self, page: &mut Page) {
        page.family(
            "ringwood_resp_batch_duration_seconds",
            "histogram",
            "Time to run the Redis data commands that share a program (data), or one other \
             command (other). The wait of a blocking command is not included.",
        );
        for (at, labels) in ["kind=\"other\"", "kind=\"data\""].into_iter().enumerate() {
            let parts = self.stripes.all().map(|stripe| &stripe.latency[at]);
            Histogram::render(&parts, labels, page);
        }
        page.family(
            "ringwood_resp_errors_total",
            "counter",
            "Redis commands or batches that the store failed, by error code. Errors of a command \
             itself, such as WRONGTYPE, are not counted.",
        );
        for (code, count) in lock(&self.errors).iter() {
            page.sample("", &format!("code=\"{code}\""), count);
        }
    }
}

/// Reads the figures of this process.
pub(super) fn process() -> ProcessFacts {
    let usage = process_metrics::usage();
    let [total, system] = [usage.cpu_us, usage.system_us].map(Option::unwrap_or_default);
    ProcessFacts {
        cpu_us: [total.saturating_sub(system), system],
        resident_bytes: usage.resident_bytes.unwrap_or(0),
        peak_resident_bytes: usage.peak_resident_bytes.unwrap_or(0),
        system_bytes: process_metrics::system_memory().unwrap_or(0),
        ..ProcessFacts::of_interpreter()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
