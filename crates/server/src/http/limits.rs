//! The limits on the sizes, counts and durations that an HTTP client controls.

use std::time::Duration;

use ringwood_service::admission;

/// The limits of a server. Sizes are in bytes. The node has further limits of its own on keys,
/// values, pages and batches.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Maximum size of a body that is one value. It should equal the node's limit on values.
    pub value_len: usize,
    /// Maximum size of a streamed value. Large values are off unless it exceeds `value_len`.
    pub object_len: u64,
    /// Maximum size of the body of a batch, or of another JSON request.
    pub batch_len: usize,
    /// Memory for one run of a Redis script, in bytes. 0 turns scripts off.
    pub script_bytes: usize,
    /// Maximum size of the request line and headers together. The request target alone is limited
    /// to 65,534 bytes.
    pub head_len: usize,
    /// Maximum number of open connections. A further connection gets a 503 and is closed.
    pub connections: usize,
    /// Maximum number of requests in flight, not counting reads that are served from memory. A
    /// further request gets a 503. Watches and requests for locks have a separate limit of the same
    /// size.
    pub requests: usize,
    /// Memory for the request bodies of all connections. A body waits for memory, then gets a 503.
    pub body_bytes: usize,
    /// Memory for the unsent responses of all connections. When it is used up, a request waits for
    /// [`Limits::answer_wait`] and then gets a 503, and scans return smaller pages.
    pub answer_bytes: usize,
    /// Memory for the buffers of HTTP/2 connections. A further connection is closed soon after it
    /// becomes idle.
    pub http2_bytes: usize,
    /// Maximum number of concurrent requests on one HTTP/2 connection, up to 8,192. A gRPC channel has
    /// one connection, which its watches share with all its other calls.
    pub http2_streams: u32,
    /// Maximum number of reads that block on the disk at the same time.
    pub blocking_reads: usize,
    /// Maximum number of blocking reads that are running or queued. A further read gets a 503.
    pub blocking_queue: usize,
    /// Memory for replication to slow replicas and for read repair, which continue after the
    /// response. Work that does not fit is left to anti-entropy repair.
    pub behind_bytes: usize,
    /// Time allowed from the first to the last byte of a request head. It also applies to the TLS
    /// handshake, and on HTTP/2 to every frame other than `DATA`.
    pub head_timeout: Duration,
    /// How far a request body may fall behind [`Limits::body_rate`].
    pub body_timeout: Duration,
    /// Minimum rate of a request body, in bytes per second; a slower body gets a 408. While other
    /// requests wait for memory, a large body must keep within 2 seconds of 64 KiB per second.
    pub body_rate: u32,
    /// Time allowed from the end of a request to its response.
    pub request_timeout: Duration,
    /// Time after which a connection without requests is closed.
    pub idle_timeout: Duration,
    /// How far a client may fall behind [`Limits::answer_rate`]. While other requests wait for
    /// response memory, the allowance is at most 3 seconds.
    pub write_timeout: Duration,
    /// Minimum rate, in bytes per second, at which a client must read its responses.
    pub answer_rate: u32,
    /// How long a request waits for memory for its response.
    pub answer_wait: Duration,
}

impl Limits {
    /// Returns the limits that belong to the service layer.
    pub(crate) fn service(&self) -> admission::Limits {
        admission::Limits {
            value_len: self.value_len,
            object_len: self.object_len,
            script_bytes: self.script_bytes,
            batch_len: self.batch_len,
            requests: self.requests,
            blocking_reads: self.blocking_reads,
            blocking_queue: self.blocking_queue,
            behind_bytes: self.behind_bytes,
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        let service = admission::Limits::default();
        Self {
            value_len: service.value_len,
            object_len: service.object_len,
            script_bytes: service.script_bytes,
            batch_len: service.batch_len,
            head_len: 128 << 10,
            connections: 24_000,
            requests: service.requests,
            body_bytes: 160 << 20,
            answer_bytes: 160 << 20,
            http2_bytes: 2 << 30,
            http2_streams: 128,
            blocking_reads: service.blocking_reads,
            blocking_queue: service.blocking_queue,
            behind_bytes: service.behind_bytes,
            head_timeout: Duration::from_secs(10),
            body_timeout: Duration::from_secs(10),
            body_rate: 4096,
            request_timeout: Duration::from_secs(10),
            idle_timeout: Duration::from_secs(300),
            write_timeout: Duration::from_secs(30),
            answer_rate: 64 << 10,
            answer_wait: Duration::from_secs(1),
        }
    }
}
