//! The workloads whose cost is counted, and the in-process server that runs them. The server uses
//! the production router, node and engine on a real disk.
//!
//! One thread does all non-blocking work, in a deterministic order.

use std::sync::Arc;

use ringwood_node::{Node, NodeConfig};
use ringwood_server::connection::{self, Application, Stage};
use ringwood_server::{Limits, ResponseBudget, Tokens};
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::sync::watch;

use crate::constant::Constant;
use crate::stream::{Clients, Script, Stream};

/// The number of concurrent durable puts.
const WRITERS: u32 = 32;
const VALUE_LEN: usize = 1024;
const TOKEN: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";
const PAGE_LEN: usize = 100;
/// The number of keys in the scanned range.
const RANGE_LEN: usize = 50 * PAGE_LEN;

/// A kind of request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    /// Reads one key from a memtable.
    Get,
    /// Reads one key from a cached block.
    GetCached,
    /// Like `Get`, on a server that requires a token.
    GetWithToken,
    /// Durable puts of new keys, from many connections at once.
    Put,
    /// Consecutive scan pages of a hundred entries.
    Pages { keys_only: bool },
}

impl Load {
    #[allow(dead_code)] // by one of those that share this module
    pub(crate) const ALL: [(&'static str, Self); 6] = [
        ("get", Self::Get),
        ("get-cached", Self::GetCached),
        ("get-token", Self::GetWithToken),
        ("put", Self::Put),
        ("page", Self::Pages { keys_only: false }),
        ("page-keys", Self::Pages { keys_only: true }),
    ];
}

/// A server with its clients, which are idle until a run starts.
pub(crate) struct Bench {
    runtime: Runtime,
    clients: Arc<Clients>,
    /// The node and its temporary directory.
    node: Option<(Node, TempDir)>,
    limits: Arc<Limits>,
    answers: Arc<ResponseBudget>,
    stage: watch::Sender<Stage>,
    /// Whether the workload writes, so that the log must be written.
    writes: bool,
}

impl Bench {
    /// Creates a node with the data that the workload needs.
    pub(crate) fn of_node(load: Load) -> Self {
        let directory = tempfile::tempdir().expect("a directory is to be had");
        let mut config = NodeConfig::new(directory.path());
        // Without background threads, the waiting thread writes the log and no other work runs.
        config.engine.threads = 0;
        let node = Node::open(config).expect("a new node comes up");
        let mut bench = Self::new(Some((node.clone(), directory)));
        let (answers, stage) = (Arc::clone(&bench.answers), bench.stage.subscribe());
        let serve = |tokens| {
            let (node, answers, stage) = (node.clone(), Arc::clone(&answers), stage.clone());
            ringwood_server::application(node, Limits::default(), answers, stage, tokens)
        };
        let application = serve(None);
        match load {
            Load::Get | Load::GetCached | Load::GetWithToken => bench.fill(&application, "hot", 1),
            Load::Put => {}
            Load::Pages { .. } => bench.fill(&application, "range", RANGE_LEN),
        }
        bench.writes = load == Load::Put;
        if load == Load::GetCached {
            node.engine().flush().expect("a flush is done");
        }
        let tokens = Tokens::parse(TOKEN.as_bytes()).expect("it is one");
        match load {
            Load::GetWithToken => bench.connect(load, &serve(Some(tokens))),
            _ => bench.connect(load, &application),
        }
        bench
    }

    /// Creates a server that returns constant responses.
    pub(crate) fn of_constants(load: Load) -> Self {
        let mut bench = Self::new(None);
        bench.connect(load, &Constant);
        bench
    }

    fn new(node: Option<(Node, TempDir)>) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .max_blocking_threads(1)
            .build()
            .expect("a runtime is to be had");
        Self {
            runtime,
            clients: Arc::default(),
            node,
            limits: Arc::new(Limits::default()),
            answers: Arc::new(ResponseBudget::new(Limits::default().answer_bytes)),
            stage: watch::Sender::new(Stage::Serving),
            writes: true,
        }
    }

    fn fill(&mut self, application: &impl Application, prefix: &'static str, keys: usize) {
        self.spawn(Puts::new(prefix, 0), application.clone());
        self.run(u32::try_from(keys).expect("a few thousand"));
        // The old connections stay idle and get no further requests.
        self.clients = Arc::default();
    }

    fn connect(&mut self, load: Load, application: &impl Application) {
        match load {
            Load::Get | Load::GetCached => self.spawn(Get::new(""), application.clone()),
            Load::GetWithToken => {
                let header = format!("Authorization: Bearer {TOKEN}\r\n");
                self.spawn(Get::new(&header), application.clone());
            }
            Load::Put => {
                for writer in 0..WRITERS {
                    self.spawn(Puts::new("put", writer), application.clone());
                }
            }
            Load::Pages { keys_only } => self.spawn(Pages::new(keys_only), application.clone()),
        }
    }

    fn spawn(&self, script: impl Script, application: impl Application) {
        let stream = Stream::new(script, Arc::clone(&self.clients));
        let (limits, stage) = (Arc::clone(&self.limits), self.stage.subscribe());
        let answers = Arc::clone(&self.answers);
        self.runtime.spawn(async move {
            connection::serve(stream, application, &limits, &answers, stage).await;
        });
    }

    /// Sends the given number of requests and waits for the responses.
    ///
    /// # Panics
    /// Panics if a request gets an error or no response.
    pub(crate) fn run(&mut self, requests: u32) {
        self.clients.send(requests);
        self.runtime.block_on(async {
            if let Some(node) = self.node.as_ref().filter(|_| self.writes) {
                while !self.clients.is_done() {
                    // Let every writer queue its write before the log is written.
                    tokio::task::yield_now().await;
                    if let Some(job) = node.0.engine().next_job() {
                        node.0.engine().run(job).expect("the disk works");
                    }
                }
            }
            self.clients.done().await;
        });
    }
}

/// Reads the same key repeatedly.
struct Get(Vec<u8>);

impl Get {
    fn new(header: &str) -> Self {
        let request =
            format!("GET /kv/hot/000000-0 HTTP/1.1\r\nHost: 127.0.0.1:7400\r\n{header}\r\n");
        Self(request.into_bytes())
    }
}

impl Script for Get {
    fn request(&self) -> &[u8] {
        &self.0
    }
}

/// Puts keys that no other client uses.
struct Puts {
    request: Vec<u8>,
    key_at: usize,
    next: u32,
}

impl Puts {
    fn new(prefix: &str, writer: u32) -> Self {
        let before = format!("PUT /kv/{prefix}/");
        let head = format!(
            "{before}000000-{writer} HTTP/1.1\r\nHost: 127.0.0.1:7400\r\n\
             Content-Type: application/octet-stream\r\nContent-Length: {VALUE_LEN}\r\n\r\n"
        );
        let mut request = head.into_bytes();
        request.resize(request.len() + VALUE_LEN, b'x');
        Self {
            request,
            key_at: before.len(),
            next: 0,
        }
    }
}

impl Script for Puts {
    fn prepare(&mut self) {
        let mut rest = self.next;
        for digit in self.request[self.key_at..][..6].iter_mut().rev() {
            *digit = b'0' + u8::try_from(rest % 10).expect("a digit");
            rest /= 10;
        }
        self.next += 1;
    }

    fn request(&self) -> &[u8] {
        &self.request
    }
}

/// Scans a range page by page, and restarts at its end.
struct Pages {
    first: Vec<u8>,
    next: Vec<u8>,
}

impl Pages {
    fn new(keys_only: bool) -> Self {
        let first = Self::request_of(keys_only, "");
        Self {
            next: first.clone(),
            first,
        }
    }

    fn request_of(keys_only: bool, cursor: &str) -> Vec<u8> {
        let target = format!("/v1/kv?prefix=range/&limit={PAGE_LEN}&keys_only={keys_only}");
        format!("GET {target}{cursor} HTTP/1.1\r\nHost: 127.0.0.1:7400\r\n\r\n").into_bytes()
    }
}

impl Script for Pages {
    fn request(&self) -> &[u8] {
        &self.next
    }

    fn reads(&self) -> bool {
        true
    }

    fn answer(&mut self, answer: &[u8]) {
        const MARK: &[u8] = b"\"cursor\":\"";
        // The cursor is short and is the last field of the response.
        let end = &answer[answer.len().saturating_sub(1024)..];
        let found = end.windows(MARK.len()).position(|window| window == MARK);
        self.next.clear();
        let Some(at) = found else {
            self.next.extend_from_slice(&self.first);
            return;
        };
        let cursor = end[at + MARK.len()..].split(|&byte| byte == b'"').next();
        let line_end = self.first.windows(9).position(|part| part == b" HTTP/1.1");
        let (target, rest) = self.first.split_at(line_end.expect("the request has one"));
        let parts = [target, b"&cursor=", cursor.unwrap_or_default(), rest];
        self.next.extend_from_slice(&parts.concat());
    }
}
