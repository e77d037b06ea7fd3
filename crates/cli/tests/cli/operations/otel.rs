//! The `OTEL_*` variables, with a mock collector on loopback, and the warnings about ignored settings.

use std::ffi::OsString;
use std::io::{BufRead, BufReader, Read};
use std::net::{TcpListener, TcpStream};

use ringwood_testkit::http;

use crate::cluster::{TIMEOUT, wait_until};
use crate::support::{Server, dev, ringwood, run, wait_for};

/// Parses the space-separated `variables`, each without its prefix `OTEL_`.
fn environment(variables: &str) -> impl Iterator<Item = (OsString, OsString)> {
    let pairs = variables.split(' ').filter_map(|one| one.split_once('='));
    pairs.map(|(name, value)| (format!("OTEL_{name}").into(), value.into()))
}

/// A node, and a collector that never responds.
struct Exporting {
    server: Server,
    _directory: tempfile::TempDir,
    collector: TcpListener,
}

impl Exporting {
    /// `@` in `variables` stands for the address of the collector.
    fn start(variables: &str) -> Self {
        let collector = TcpListener::bind("127.0.0.1:0").unwrap();
        collector.set_nonblocking(true).unwrap();
        let variables = variables.replace('@', &collector.local_addr().unwrap().to_string());
        let directory = tempfile::tempdir().unwrap();
        let mut launch = dev(&directory.path().join("data"));
        launch.environment.extend(environment(&variables));
        Self {
            server: Server::launch(launch),
            _directory: directory,
            collector,
        }
    }

    /// Sends a put whose trace id consists of `byte`.
    fn put(&self, byte: u8, is_sampled: bool) {
        let id = format!("{byte:02x}").repeat(16);
        let parent = format!("00-{id}-{:016}-0{}", 1, u8::from(is_sampled));
        let put = http::agent()
            .put(format!("{}/kv/k", self.server.url))
            .header("traceparent", parent);
        assert_eq!(put.send("v").unwrap().status(), 204);
    }

    /// Returns the head and the body of the first export, and its connection.
    fn export(&self) -> (String, BufReader<TcpStream>) {
        let (stream, _) = wait_for(|| self.collector.accept().ok());
        stream.set_nonblocking(false).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let (mut stream, mut head) = (BufReader::new(stream), String::new());
        while stream.read_line(&mut head).unwrap() > 2 {}
        let len = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; len.unwrap_or(0)];
        stream.read_exact(&mut body).unwrap();
        (head + &String::from_utf8_lossy(&body), stream)
    }
}

#[test]
fn variables_set_the_collector_the_resource_and_the_sampler() {
    let node = Exporting::start(
        "EXPORTER_OTLP_ENDPOINT=http://@/base/ EXPORTER_OTLP_HEADERS=Authorization=Basic%20YQ==,x-b=2 \
         SERVICE_NAME=carts RESOURCE_ATTRIBUTES=service.name=overridden,team=a%2Cb \
         TRACES_SAMPLER=traceidratio TRACES_SAMPLER_ARG=0.4 EXPORTER_OTLP_TIMEOUT=3000",
    );
    node.put(b'z', true);
    node.put(b'A', false);
    let (export, _unanswered) = node.export();
    for part in [
        "POST /base/v1/traces ",
        "authorization: Basic YQ==\r",
        "x-b: 2\r",
        "carts",
        "a,b",
        "AAAAAAAA",
    ] {
        assert!(export.contains(part), "{part}: {export}");
    }
    assert!(
        !export.contains("overridden") && !export.contains("zzzzzzzz"),
        "{export}"
    );
    wait_until("the export times out", || {
        http::metric::<u64>(&node.server.url, "ringwood_traces_dropped_total").unwrap() == 1
    });
}

#[test]
fn variables_for_traces_have_precedence() {
    for (variables, start) in [
        (
            "EXPORTER_OTLP_TRACES_ENDPOINT=http://@ EXPORTER_OTLP_ENDPOINT=http://@/other",
            "POST / ",
        ),
        (
            "EXPORTER_OTLP_TRACES_PROTOCOL=grpc EXPORTER_OTLP_PROTOCOL=http/protobuf \
             EXPORTER_OTLP_ENDPOINT=@ EXPORTER_OTLP_INSECURE=true",
            "PRI * HTTP/2.0",
        ),
    ] {
        let node = Exporting::start(variables);
        node.put(1, true);
        assert!(node.export().0.starts_with(start), "{variables}");
    }
}

#[test]
fn disabled_export_sends_nothing() {
    let variables = [
        "SDK_DISABLED=TRUE",
        "TRACES_EXPORTER=none",
        "TRACES_SAMPLER=always_off",
        "SDK_DISABLED=false",
    ];
    let [disabled @ .., enabled] = variables.map(|variable| {
        let node = Exporting::start(&format!("EXPORTER_OTLP_ENDPOINT=http://@ {variable}"));
        node.put(1, true);
        node
    });
    enabled.export();
    assert!(disabled.iter().all(|node| node.collector.accept().is_err()));
}

#[test]
fn settings_without_effect_are_reported_without_their_values() {
    let own = "tracing.otlp_endpoint=http://127.0.0.1:1";
    for (setting, variables, warning) in [
        (
            own,
            "EXPORTER_OTLP_HEADERS=hunter2",
            "ignoring OTEL_EXPORTER_OTLP_HEADERS",
        ),
        (
            own,
            "EXPORTER_OTLP_ENDPOINT=x EXPORTER_OTLP_HEADERS=a=hunter2",
            "HEADERS: tracing.otlp_endpoint",
        ),
        (
            own,
            "BSP_MAX_QUEUE_SIZE=1",
            "ignoring OTEL_BSP_MAX_QUEUE_SIZE",
        ),
        (
            "grace=1s",
            "EXPORTER_OTLP_ENDPOINT=http://a:hunter2@127.0.0.1:1",
            "no credentials",
        ),
        ("grace=1s", "SERVICE_NAME=a", "no spans are exported"),
        (
            "tracing.sample_one_in=5",
            "",
            "no effect without tracing.otlp_endpoint",
        ),
        (
            "cluster.zone=a",
            "",
            "no effect without cluster.peer_listen",
        ),
        ("audit.keep_files=3", "", "no effect without audit.log"),
    ] {
        let ran = run(ringwood(&["config", "show", "--set", setting]).envs(environment(variables)))
            .assert_ok();
        ran.assert_stderr(warning);
        assert!(!format!("{ran:?}").contains("hunter2"), "{ran:?}");
    }
}
