//! Tests of one-way messages, join requests and protocol violations.

use std::collections::HashMap;
use std::sync::atomic::AtomicBool;

use ringwood_wire::frame::Frame;
use ringwood_wire::handshake::Handshake;
use ringwood_wire::{Reader, RpcRequest, Writer};
use tokio::sync::mpsc;

use super::*;
use crate::peer::connection::{self, Connection};
use crate::peer::join_call;

type Told = (NodeId, Kind, Vec<u8>);

/// Records one-way messages and accepts every join request.
struct Ear {
    told: mpsc::UnboundedSender<Told>,
    /// Blocks messages of the bulk class while it is set.
    is_jammed: AtomicBool,
}

impl Ear {
    fn new() -> (Arc<Self>, mpsc::UnboundedReceiver<Told>) {
        let (told, heard) = mpsc::unbounded_channel();
        let is_jammed = AtomicBool::default();
        let ear = Self { told, is_jammed };
        (Arc::new(ear), heard)
    }
}

impl RpcHandler for Ear {
    fn admit(&self, _: &Identity) -> Result<(), Refusal> {
        Ok(())
    }

    async fn handle_request(&self, _: NodeId, kind: Kind, payload: Vec<u8>) -> Option<Vec<u8>> {
        (kind == Kind::Replica).then_some(())?;
        let Ok(PeerRequest::Key(request)) = PeerRequest::decode(&payload) else {
            return None;
        };
        Some(echo(request.key).to_vec())
    }

    fn handle_message(&self, from: NodeId, kind: Kind, payload: Vec<u8>) {
        while kind == Kind::ConsensusSnapshot && self.is_jammed.load(SeqCst) {
            std::thread::sleep(Duration::from_millis(5));
        }
        let _ = self.told.send((from, kind, payload));
    }

    async fn handle_join(&self, newcomer: &Identity, payload: Vec<u8>) -> Option<Vec<u8>> {
        let Wish(wish) = Wish::decode(&payload).ok()?;
        Some(Encoded::to_vec(&format!("{}: {wish}", newcomer.name)))
    }
}

/// The join request of these tests.
struct Wish(String);

impl Encoded for Wish {
    fn write(&self, to: &mut Writer) {
        self.0.write(to);
    }

    fn read(from: &mut Reader<'_>) -> Option<Self> {
        String::read(from).map(Self)
    }
}

impl RpcRequest for Wish {
    type Answer = String;
    const KIND: Kind = Kind::Join;
    const ANSWER: Kind = Kind::Joined;
}

pub(super) fn newcomer() -> PeerConfig {
    let mut config = config(1, 7, None);
    (config.local.identity.cluster, config.local.identity.node) = (None, None);
    config
}

/// Establishes a connection whose connecting side the test controls.
pub(super) async fn established(
    config: &PeerConfig,
    address: SocketAddr,
) -> Result<Connection, ConnectionError> {
    let (handshake, hello) = Handshake::dial(config.local.clone(), None, config.challenge());
    connection::dial(&address.to_string(), config.tls.as_ref(), handshake, hello).await
}

pub(super) fn question(number: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    let head = Kind::Replica.head(number, false);
    head.write(&read("k").to_vec(), &mut bytes);
    bytes
}

#[tokio::test]
async fn one_way_messages_arrive_in_order() {
    let (ear, mut heard) = Ear::new();
    let (address, _serving) = listen("127.0.0.1:0", &ear).await;
    let peers = Peers::new(config(1, 7, None));
    peers.send(SERVER, Kind::Membership, vec![9]);
    peers.set_address(SERVER, &format!("localhost:{}", address.port()));
    for number in 0..100 {
        peers.send(SERVER, Kind::Membership, vec![number]);
    }
    for number in 0..100 {
        let told = heard.recv().await.unwrap();
        assert_eq!(told, (NodeId::new(1), Kind::Membership, vec![number]));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn peers_4_blocked_bulk_messages_delay_no_request() {
    let (ear, mut heard) = Ear::new();
    ear.is_jammed.store(true, SeqCst);
    let (address, _serving) = listen("127.0.0.1:0", &ear).await;
    let peers = peers_of(config(1, 7, None), address);
    until_answered(&peers).await;
    // Send more than the socket buffers and the queue can hold. The excess is dropped.
    for _ in 0..100 {
        peers.send(SERVER, Kind::ConsensusSnapshot, vec![0; 1 << 20]);
    }
    let asking = async {
        for _ in 0..100 {
            let reply = peers.call(SERVER, &read("k"), within(5)).await;
            assert_eq!(reply, Ok(echo("k".into())));
            peers.send(SERVER, Kind::Membership, Vec::new());
        }
        for _ in 0..100 {
            assert_eq!(heard.recv().await.unwrap().1, Kind::Membership);
        }
    };
    timeout(Duration::from_secs(20), asking).await.unwrap();
    ear.is_jammed.store(false, SeqCst);
    assert_eq!(heard.recv().await.unwrap().1, Kind::ConsensusSnapshot);
}

#[tokio::test]
async fn peers_2_a_newcomer_asks_to_join_and_nothing_else() {
    let (ear, mut heard) = Ear::new();
    let (address, _serving) = listen("127.0.0.1:0", &ear).await;
    let address = address.to_string();
    let wish = Wish("let me in".into());
    let joined = join_call(&address, &newcomer(), &wish, within(5)).await;
    assert_eq!(joined.unwrap(), "n1: let me in");
    let told = join_call(&address, &newcomer(), &read("k"), within(5)).await;
    assert!(matches!(
        told,
        Err(ConnectionError::Closed | ConnectionError::Io(_))
    ));
    let long = Wish("x".repeat(20 << 10));
    let told = join_call(&address, &newcomer(), &long, within(5)).await;
    assert!(matches!(
        told,
        Err(ConnectionError::Closed | ConnectionError::Io(_))
    ));

    let mut connection = established(&newcomer(), address.parse().unwrap())
        .await
        .unwrap();
    let mut bytes = Vec::new();
    Kind::Membership.head(0, false).write(&[], &mut bytes);
    connection::write(&mut connection.write, &mut bytes)
        .await
        .unwrap();
    assert!(matches!(
        connection.incoming.next().await,
        Ok(None) | Err(_)
    ));
    assert!(heard.try_recv().is_err());
}

#[tokio::test]
async fn peers_5_the_older_of_two_processes_with_one_id_is_refused() {
    let (ear, mut heard) = Ear::new();
    let (address, _serving) = listen("127.0.0.1:0", &ear).await;
    let mut newer = config(1, 7, None);
    newer.local.identity.generation = 5;
    let peers = peers_of(newer, address);
    let older = peers_of(config(1, 7, None), address);
    until_answered(&older).await;
    until_answered(&peers).await;
    // The older process is refused even on a connection that it opened earlier.
    let generation = timeout(Duration::from_secs(10), async {
        loop {
            let _ = older.call(SERVER, &read("k"), within(1)).await;
            if let Ok(generation) = timeout(Duration::from_millis(50), older.replaced()).await {
                return generation;
            }
        }
    });
    assert_eq!(generation.await, Ok(5));
    // It is also refused on a later connection that carries no request.
    let late = peers_of(config(1, 7, None), address);
    late.send(SERVER, Kind::Membership, Vec::new());
    let generation = timeout(Duration::from_secs(10), late.replaced());
    assert_eq!(generation.await, Ok(5));
    assert!(heard.try_recv().is_err());
}

#[tokio::test]
async fn peers_3_protocol_violation_closes_the_connection() {
    let (ear, mut heard) = Ear::new();
    let (address, _serving) = listen("127.0.0.1:0", &ear).await;
    let frame = |kind: Kind, number, is_answer| {
        let mut bytes = Vec::new();
        kind.head(number, is_answer).write(&[], &mut bytes);
        bytes
    };
    let mut changed = question(1);
    changed[30] ^= 1;
    let mut too_long = question(1);
    too_long[7] = 0xff;
    for (what, bytes) in [
        ("a payload that was changed", changed),
        ("a length that was changed", too_long),
        (
            "a handshake that was recorded",
            frame(Kind::Hello, 0, false),
        ),
        ("a question that comes again", question(1)),
        ("an answer", frame(Kind::ReplicaReply, 2, true)),
        (
            "a question without a number",
            frame(Kind::Replica, 0, false),
        ),
        (
            "a number without a question",
            frame(Kind::Membership, 2, false),
        ),
    ] {
        let mut connection = established(&config(1, 7, None), address).await.unwrap();
        let mut bytes = [question(1), bytes].concat();
        connection::write(&mut connection.write, &mut bytes)
            .await
            .unwrap();
        let ends = async { while let Ok(Some(_)) = connection.incoming.next().await {} };
        let ends = timeout(Duration::from_secs(5), ends).await;
        assert!(ends.is_ok(), "{what}");
    }
    // A truncated frame is not executed as a request.
    let mut connection = established(&config(1, 7, None), address).await.unwrap();
    let mut bytes = question(1)[..30].to_vec();
    connection::write(&mut connection.write, &mut bytes)
        .await
        .unwrap();
    connection.write.shutdown().await.unwrap();
    assert!(matches!(
        connection.incoming.next().await,
        Ok(None) | Err(_)
    ));
    assert!(heard.try_recv().is_err());
}

#[tokio::test]
async fn peers_3_undecodable_request_is_refused_and_the_connection_stays_open() {
    let (ear, _heard) = Ear::new();
    let (address, _serving) = listen("127.0.0.1:0", &ear).await;
    let mut connection = established(&config(1, 7, None), address).await.unwrap();
    let mut bytes = Vec::new();
    Kind::Replica.head(1, false).write(&[7; 9], &mut bytes);
    Kind::Propose.head(2, false).write(&[], &mut bytes);
    let mut newer = Kind::Replica.head(3, false);
    (newer.kind, newer.since) = (999, 9);
    newer.write(&[], &mut bytes);
    bytes.extend(question(4));
    connection::write(&mut connection.write, &mut bytes)
        .await
        .unwrap();
    let mut answers = HashMap::new();
    while answers.len() < 4 {
        let Frame { head, .. } = connection.incoming.next().await.unwrap().unwrap();
        answers.insert(head.request, Kind::of(&head, 1).unwrap());
    }
    let not = Kind::NotUnderstood;
    let expected = [(1, not), (2, not), (3, not), (4, Kind::ReplicaReply)];
    assert_eq!(answers, HashMap::from(expected));
}

/// Starts a node that responds to its first request with the given bytes.
async fn liar(answer: impl Fn(u64) -> Vec<u8> + Send + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let config = config(2, 7, None);
            let handshake = Handshake::accept(config.local.clone(), config.challenge());
            let Ok(mut connection) = connection::perform_handshake(
                Stream::Plain(stream.into()),
                handshake,
                None,
                &|_| Ok(()),
            )
            .await
            else {
                continue;
            };
            while let Ok(Some(frame)) = connection.incoming.next().await {
                if frame.head.kind == Kind::Replica.number() {
                    let mut bytes = answer(frame.head.request);
                    let _ = connection::write(&mut connection.write, &mut bytes).await;
                }
            }
        }
    });
    address
}

#[tokio::test]
async fn peers_3_unsolicited_responses_are_rejected() {
    let reply = |kind: Kind, number, payload: &[u8]| {
        let mut bytes = Vec::new();
        kind.head(number, true).write(payload, &mut bytes);
        bytes
    };
    let payload = echo("k".into()).to_vec();
    let sent = payload.clone();
    let address = liar(move |number| reply(Kind::ReplicaReply, number + 1, &sent)).await;
    let peers = peers_of(config(1, 7, None), address);
    let told = peers.call(SERVER, &read("k"), within(30)).await;
    assert_eq!(told, Err(Failure::NoResponse), "another's number");

    let sent = payload.clone();
    let address = liar(move |number| reply(Kind::Joined, number, &sent)).await;
    let peers = peers_of(config(1, 7, None), address);
    let told = peers.call(SERVER, &read("k"), within(30)).await;
    assert_eq!(told, Err(Failure::NoResponse), "another kind");

    let address = liar(move |number| reply(Kind::ReplicaReply, number, &payload[1..])).await;
    let peers = peers_of(config(1, 7, None), address);
    let told = peers.call(SERVER, &read("k"), within(30)).await;
    assert_eq!(told, Err(Failure::NoResponse), "what cannot be read");
}

#[tokio::test]
async fn snapshot_waits_for_a_link_that_is_reconnecting() {
    let (kind, (ear, mut heard)) = (Kind::ConsensusSnapshot, Ear::new());
    let (address, _serving) = listen("127.0.0.1:0", &ear).await;
    let proxy = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peers = peers_of(config(1, 7, None), proxy.local_addr().unwrap());
    peers.send(SERVER, kind, vec![1]);
    drop(proxy.accept().await.unwrap());
    let (mut second_attempt, _) = proxy.accept().await.unwrap();
    peers.send(SERVER, kind, vec![2]);
    let mut server = tokio::net::TcpStream::connect(address).await.unwrap();
    tokio::spawn(
        async move { tokio::io::copy_bidirectional(&mut second_attempt, &mut server).await },
    );
    let message = timeout(Duration::from_secs(20), heard.recv()).await;
    assert_eq!(message.unwrap().unwrap().2, [2]);
}
