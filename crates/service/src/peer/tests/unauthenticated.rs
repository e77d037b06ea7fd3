//! Tests that an unauthenticated client cannot affect the members.

use ringwood_wire::frame::FrameError;
use ringwood_wire::handshake::{Handshake, Message, PAYLOAD_LEN_MAX, TIMEOUT};

use super::messages::{established, question};
use super::*;
use crate::peer::connection;
use crate::peer::listener::UNAUTHENTICATED_MAX;

fn framed(message: &Message) -> Vec<u8> {
    let mut bytes = Vec::new();
    message.kind().frame(message.payload()).write(&mut bytes);
    bytes
}

#[tokio::test]
async fn peers_2_a_hello_that_was_recorded_gets_another_challenge() {
    let (address, _serving) = listen("127.0.0.1:0", &Arc::new(Echoing::default())).await;
    let config = config(1, 7, None);
    let (_, hello) = Handshake::dial(config.local.clone(), None, config.challenge());
    let mut answers = [Vec::new(), Vec::new()];
    for answer in &mut answers {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(&framed(&hello)).await.unwrap();
        stream.shutdown().await.unwrap();
        stream.read_to_end(answer).await.unwrap();
    }
    assert_ne!(answers[0], answers[1]);
}

#[tokio::test]
async fn peers_2_handler_can_refuse_a_peer() {
    struct Closed;

    impl RpcHandler for Closed {
        fn admit(&self, _: &Identity) -> Result<(), Refusal> {
            Err(Refusal::NoCluster)
        }

        async fn handle_request(&self, _: NodeId, _: Kind, _: Vec<u8>) -> Option<Vec<u8>> {
            None
        }
    }

    let (address, _serving) = listen("127.0.0.1:0", &Arc::new(Closed)).await;
    let refused = established(&config(1, 7, None), address).await;
    assert!(matches!(refused, Err(ConnectionError::Handshake(_))));
}

#[tokio::test]
async fn peers_2_an_id_without_a_cluster_makes_no_member() {
    let (address, _serving) = listen("127.0.0.1:0", &Arc::new(Echoing::default())).await;
    let mut nobody = config(1, 7, None);
    nobody.local.identity.cluster = None;
    let mut connection = established(&nobody, address).await.unwrap();
    connection.write.write_all(&question(1)).await.unwrap();
    assert!(matches!(
        connection.incoming.next().await,
        Ok(None) | Err(_)
    ));
}

#[tokio::test]
async fn peers_3_large_message_before_the_handshake_is_rejected() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let mut stranger = TcpStream::connect(address).await.unwrap();
    let (head, _) = Kind::Hello.head(0, false).seal(&[0; PAYLOAD_LEN_MAX + 1]);
    stranger.write_all(&head).await.unwrap();
    let (stream, _) = listener.accept().await.unwrap();
    let config = config(2, 7, None);
    let handshake = Handshake::accept(config.local.clone(), config.challenge());
    let why =
        connection::perform_handshake(Stream::Plain(stream.into()), handshake, None, &|_| Ok(()))
            .await;
    assert!(matches!(
        why,
        Err(ConnectionError::Frame(FrameError::TooLong { .. }))
    ));
}

#[tokio::test]
async fn peers_5_unauthenticated_refusal_does_not_stop_the_node() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let (node, generation) = (NodeId::new(1), u64::MAX);
        let lie = Message::Refused(Refusal::Replaced { node, generation });
        stream.write_all(&framed(&lie)).await.unwrap();
        let _ = stream.read_to_end(&mut Vec::new()).await;
    });
    let peers = peers_of(config(1, 7, Some(b"0123456789abcdef")), address);
    let reply = peers.call(SERVER, &read("k"), within(20)).await;
    assert_eq!(reply, Err(Failure::Unreachable));
    let told = timeout(Duration::ZERO, peers.replaced()).await;
    assert_eq!(told.ok(), None);
}

#[tokio::test]
async fn peers_5_non_member_cannot_supersede_a_member() {
    let (address, _serving) = listen("127.0.0.1:0", &Arc::new(Echoing::default())).await;
    let mut nobody = config(1, 7, None);
    nobody.local.identity.cluster = None;
    nobody.local.identity.generation = 5;
    established(&nobody, address).await.unwrap();
    let peers = peers_of(config(1, 7, None), address);
    let reply = peers.call(SERVER, &read("k"), within(20)).await;
    assert_eq!(reply, Ok(echo("k".into())));
}

#[tokio::test(start_paused = true)]
async fn peers_3_idle_unauthenticated_clients_do_not_lock_members_out() {
    // The paused clock does not advance while a blocking thread runs, so no handshake times out.
    let (_standing_still, until) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || until.recv_timeout(Duration::from_secs(20)));
    let began = Instant::now();
    let (address, _serving) = listen("127.0.0.1:0", &Arc::new(Echoing::default())).await;
    let before = peers_of(config(1, 7, None), address);
    until_answered(&before).await;
    let mut strangers = Vec::new();
    for _ in 0..=UNAUTHENTICATED_MAX {
        strangers.push(TcpStream::connect(address).await.unwrap());
    }
    for peers in [before, peers_of(config(3, 7, None), address)] {
        let reply = peers.call(SERVER, &read("k"), within(5)).await;
        assert_eq!(reply, Ok(echo("k".into())));
    }
    assert!(strangers[0].read_u8().await.is_err());
    assert!(began.elapsed() < TIMEOUT, "the oldest one has made room");
}
