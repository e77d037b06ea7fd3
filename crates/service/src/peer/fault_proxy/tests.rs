//! Tests of the fault proxy over loopback.

use std::time::Duration;

use ringwood_wire::handshake::{Challenge, Handshake, Identity, Local};
use tokio::task::JoinHandle;

use super::*;

/// Longer than any step of these tests.
const DEADLINE: Duration = Duration::from_secs(20);

fn way(from: &str, to: &str) -> Route {
    let (from, to) = (from.to_owned(), to.to_owned());
    Route { from, to }
}

fn hello(name: &str) -> Vec<u8> {
    let local = Local {
        identity: Identity {
            cluster: None,
            node: None,
            name: name.to_owned(),
            address: String::new(),
            generation: 1,
        },
        versions: Versions::OURS,
        secret: None,
    };
    let (_, message) = Handshake::dial(local, None, Challenge([7; 32]));
    let mut bytes = Vec::new();
    message.kind().frame(message.payload()).write(&mut bytes);
    bytes
}

/// A proxy for a node called `b`, whose side the test controls.
struct Net {
    node: TcpListener,
    way_in: SocketAddr,
    cuts: BlockedRoutes,
    serving: JoinHandle<()>,
}

impl Net {
    async fn new() -> Self {
        Self::with_wan(Wan::default()).await
    }

    async fn with_wan(wan: Wan) -> Self {
        let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
        let node = TcpListener::bind(any).await.unwrap();
        let cuts = BlockedRoutes::default();
        let address = node.local_addr().unwrap();
        let between = FaultProxy::bind(any, "b", address, cuts.clone()).await;
        let between = between.unwrap().with_wan(wan);
        let way_in = between.address().unwrap();
        let serving = tokio::spawn(between.serve());
        Self {
            node,
            way_in,
            cuts,
            serving,
        }
    }

    /// Returns both ends of a connection from the node `name`.
    async fn connect(&self, name: &str) -> (TcpStream, TcpStream) {
        let dialler = self.dial(name).await;
        (dialler, self.accept(name).await)
    }

    async fn dial(&self, name: &str) -> TcpStream {
        let mut dialler = TcpStream::connect(self.way_in).await.unwrap();
        dialler.write_all(&hello(name)).await.unwrap();
        dialler
    }

    async fn accept(&self, name: &str) -> TcpStream {
        let accepted = timeout(DEADLINE, self.node.accept()).await;
        let mut node = accepted.unwrap().unwrap().0;
        hears(&mut node, &hello(name)).await;
        node
    }
}

async fn hears(stream: &mut TcpStream, what: &[u8]) {
    let mut heard = vec![0; what.len()];
    let read = timeout(DEADLINE, stream.read_exact(&mut heard)).await;
    read.unwrap().unwrap();
    assert_eq!(heard, what);
}

async fn says(from: &mut TcpStream, to: &mut TcpStream, what: &[u8]) {
    from.write_all(what).await.unwrap();
    hears(to, what).await;
}

fn hears_nothing(stream: &TcpStream) {
    let read = stream.try_read(&mut [0]);
    assert_eq!(read.unwrap_err().kind(), io::ErrorKind::WouldBlock);
}

#[tokio::test]
async fn between_2_bytes_are_forwarded_in_both_directions() {
    let net = Net::new().await;
    let (mut dialler, mut node) = net.connect("a").await;
    says(&mut dialler, &mut node, b"there").await;
    says(&mut node, &mut dialler, b"and back").await;
    let much: Vec<u8> = (0..1_000_000_u32).map(|at| (at % 251) as u8).collect();
    let (written, ()) = tokio::join!(dialler.write_all(&much), hears(&mut node, &much));
    written.unwrap();
}

#[tokio::test]
async fn between_1_blocked_route_delivers_after_it_is_unblocked() {
    let net = Net::new().await;
    let (mut dialler, mut node) = net.connect("a").await;
    let (mut other, mut others) = net.connect("c").await;
    net.cuts.set([way("a", "b")]);
    dialler.write_all(b"held ").await.unwrap();
    // Send on another route afterwards. Once that arrives, unblocked data would have arrived too.
    for _ in 0..20 {
        says(&mut other, &mut others, b"passes").await;
        says(&mut node, &mut dialler, b"the other direction passes").await;
    }
    hears_nothing(&node);
    dialler.write_all(b"and more").await.unwrap();
    net.cuts.set([]);
    hears(&mut node, b"held and more").await;
}

#[tokio::test]
async fn between_1_reverse_route_is_blocked_independently() {
    let net = Net::new().await;
    let (mut dialler, mut node) = net.connect("a").await;
    net.cuts.set([way("b", "a")]);
    node.write_all(b"held").await.unwrap();
    for _ in 0..20 {
        says(&mut dialler, &mut node, b"passes").await;
    }
    hears_nothing(&dialler);
    net.cuts.set([way("a", "b")]);
    hears(&mut dialler, b"held").await;
}

#[tokio::test]
async fn between_1_no_connection_is_opened_over_a_blocked_route() {
    let net = Net::new().await;
    net.cuts.set([way("a", "b")]);
    let mut cut_off = net.dial("a").await;
    let (_other, _others) = net.connect("c").await;
    net.cuts.set([]);
    let mut node = net.accept("a").await;
    says(&mut cut_off, &mut node, b"then").await;
}

#[tokio::test]
async fn connection_close_is_forwarded_like_data() {
    let net = Net::new().await;
    let (dialler, mut node) = net.connect("a").await;
    net.cuts.set([way("a", "b")]);
    drop(dialler);
    let (mut other, mut others) = net.connect("c").await;
    says(&mut other, &mut others, b"passes").await;
    hears_nothing(&node);
    net.cuts.set([]);
    let ended = timeout(DEADLINE, node.read(&mut [0])).await.unwrap();
    assert_eq!(ended.unwrap(), 0);
}

#[tokio::test]
async fn silent_and_non_node_clients_are_disconnected() {
    let net = Net::new().await;
    let mut stranger = TcpStream::connect(net.way_in).await.unwrap();
    stranger.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    let told = timeout(DEADLINE, stranger.read(&mut [0])).await.unwrap();
    assert!(matches!(told, Ok(0) | Err(_)), "{told:?}");
    let (mut dialler, mut node) = net.connect("a").await;
    says(&mut dialler, &mut node, b"still here").await;
    net.serving.abort();
    let ended = timeout(DEADLINE, dialler.read(&mut [0])).await.unwrap();
    assert!(matches!(ended, Ok(0) | Err(_)), "{ended:?}");
}

#[tokio::test]
async fn between_2_wan_delays_and_counts_only_the_bytes_between_regions() {
    let round_trip = Duration::from_millis(40);
    let wan = Wan::new(round_trip);
    for (node, region) in [("a", "us"), ("b", "eu"), ("c", "eu")] {
        wan.place(node, region);
    }
    let net = Net::with_wan(wan.clone()).await;
    let (mut local, mut locals) = net.connect("c").await;
    says(&mut local, &mut locals, b"not counted").await;
    let (mut dialler, mut node) = net.connect("a").await;
    let begun = tokio::time::Instant::now();
    says(&mut dialler, &mut node, b"there").await;
    says(&mut node, &mut dialler, b"back").await;
    assert!(begun.elapsed() >= round_trip);
    dialler.write_all(b"last").await.unwrap();
    drop(dialler);
    hears(&mut node, b"last").await;
    assert_eq!(wan.bytes(), hello("a").len() as u64 + 13);
}
