//! Tests of the transport's timeouts and memory limits.

use ringwood_wire::handshake::Handshake;
use tokio::time::{advance, pause, resume};

use super::messages::{established, newcomer};
use super::*;
use crate::peer::connection::{self, Connection};
use crate::peer::{IDLE_TIMEOUT, STALL_TIMEOUT};

/// Short compared with all timeouts of a connection.
const STEP: Duration = Duration::from_millis(250);

/// Advances the clock in steps and lets sockets run in between. A clock that is merely paused would
/// jump past bytes in transit.
fn hurry(step: Duration) {
    tokio::spawn(async move {
        loop {
            pause();
            advance(step).await;
            resume();
            sleep(Duration::from_millis(1)).await;
        }
    });
}

fn store(key: &'static str, mib: usize) -> PeerRequest {
    let (record, deadline) = (vec![0; mib << 20].into(), None);
    ask(key, ReplicaRequest::Store { record, deadline })
}

/// Establishes a connection whose accepting side the test controls.
async fn dialled() -> (Arc<Peers>, Connection) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peers = peers_of(config(1, 7, None), listener.local_addr().unwrap());
    peers.send(SERVER, Kind::Membership, Vec::new());
    let (stream, _) = listener.accept().await.unwrap();
    let config = config(2, 7, None);
    let handshake = Handshake::accept(config.local.clone(), config.challenge());
    let connection =
        connection::perform_handshake(Stream::Plain(stream.into()), handshake, None, &|_| Ok(()))
            .await;
    let mut connection = connection.unwrap();
    connection.incoming.next().await.unwrap();
    (peers, connection)
}

#[tokio::test]
async fn peers_3_requests_and_responses_in_progress_are_bounded() {
    let handler = Arc::new(Echoing::default());
    let (address, _serving) = listen("127.0.0.1:0", &handler).await;
    let peers = peers_of(config(1, 7, None), address);
    tokio::spawn({
        let peers = Arc::clone(&peers);
        async move { peers.call(SERVER, &store("slow", 24), within(60)).await }
    });
    while handler.asked.load(SeqCst) == 0 {
        sleep(Duration::from_millis(5)).await;
    }
    let reply = peers.call(SERVER, &store("k", 8), within(20)).await;
    assert_eq!(reply.err(), Some(Failure::Overloaded));
    assert_eq!(handler.asked.load(SeqCst), 1, "nothing was done");
    let reply = peers.call(SERVER, &read("8"), within(20)).await;
    assert_eq!(reply.err(), Some(Failure::NoResponse));
    until_answered(&peers).await;
}

#[tokio::test]
async fn oversized_request_is_refused_and_others_continue() {
    let (address, _serving) = listen("127.0.0.1:0", &Arc::new(Echoing::default())).await;
    let peers = peers_of(config(1, 7, None), address);
    let reply = peers.call(SERVER, &store("k", 25), within(5)).await;
    assert_eq!(reply, Err(Failure::Refused));
    until_answered(&peers).await;
}

#[tokio::test]
async fn peers_3_silent_client_is_disconnected() {
    let (address, _serving) = listen("127.0.0.1:0", &Arc::new(Echoing::default())).await;
    let mut stranger = TcpStream::connect(address).await.unwrap();
    let mut newcomer = established(&newcomer(), address).await.unwrap();
    let mut member = established(&config(1, 7, None), address).await.unwrap();
    hurry(20 * STEP);
    assert!(timeout(IDLE_TIMEOUT, stranger.read_u8()).await.is_ok());
    assert!(
        timeout(IDLE_TIMEOUT, newcomer.incoming.next())
            .await
            .is_ok()
    );
    assert!(
        timeout(20 * IDLE_TIMEOUT, member.incoming.next())
            .await
            .is_ok()
    );
}

/// Sends a request of `mib` MiB to a node that neither reads nor responds.
async fn is_given_up(mib: usize) {
    let ((peers, _standing), question) = (dialled().await, store("k", mib));
    hurry(STEP);
    let asked = timeout(
        6 * STALL_TIMEOUT,
        peers.call(SERVER, &question, within(3600)),
    );
    assert_eq!(asked.await, Ok(Err(Failure::NoResponse)));
}

#[tokio::test]
async fn peer_that_sends_nothing_times_out() {
    is_given_up(0).await;
}

#[tokio::test]
async fn peer_that_reads_nothing_times_out() {
    is_given_up(24).await;
}

#[tokio::test]
async fn slow_handler_does_not_trigger_the_stall_timeout() {
    let (address, _serving) = listen("127.0.0.1:0", &Arc::new(Echoing::default())).await;
    let peers = peers_of(config(1, 7, None), address);
    until_answered(&peers).await;
    hurry(STEP);
    let reply = peers.call(SERVER, &read("slow"), within(60)).await;
    assert_eq!(reply, Ok(echo("slow".into())));
}

#[tokio::test]
async fn idle_connection_is_closed() {
    let (_peers, mut connection) = dialled().await;
    hurry(2 * STEP);
    let echoing = async {
        while let Ok(Some(frame)) = connection.incoming.next().await {
            let (head, mut bytes) = (Kind::Echoed.head(frame.head.request, true), Vec::new());
            head.write(&[], &mut bytes);
            let _ = connection::write(&mut connection.write, &mut bytes).await;
        }
    };
    assert!(timeout(2 * IDLE_TIMEOUT, echoing).await.is_ok());
}

/// Returns an address that closes every connection, and a count of those connections.
async fn deserted() -> (SocketAddr, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, dialled) = (listener.local_addr().unwrap(), Arc::default());
    let counted: Arc<AtomicUsize> = Arc::clone(&dialled);
    tokio::spawn(async move {
        while listener.accept().await.is_ok() {
            counted.fetch_add(1, SeqCst);
        }
    });
    (address, dialled)
}

#[tokio::test]
async fn reconnection_backs_off() {
    let (address, dialled) = deserted().await;
    let peers = peers_of(config(1, 7, None), address);
    peers.send(SERVER, Kind::Membership, Vec::new());
    hurry(STEP);
    sleep(Duration::from_secs(30)).await;
    let dialled = dialled.load(SeqCst);
    assert!((2..40).contains(&dialled), "{dialled}");
}

#[tokio::test]
async fn reconnection_stops_when_the_link_is_unused() {
    let (address, dialled) = deserted().await;
    let peers = peers_of(config(1, 7, None), address);
    hurry(4 * STEP);
    for _ in 0..2 {
        let before = dialled.load(SeqCst);
        peers.send(SERVER, Kind::Membership, Vec::new());
        sleep(2 * IDLE_TIMEOUT).await;
        let after = dialled.load(SeqCst);
        assert!(after > before);
        sleep(IDLE_TIMEOUT / 2).await;
        assert_eq!(dialled.load(SeqCst), after);
    }
}

#[tokio::test]
async fn peers_1_request_racing_with_a_disconnect_fails_at_once() {
    // The link may notice either the closed connection or the request first.
    for _ in 0..20 {
        let ((peers, connection), question) = (dialled().await, read("k"));
        drop(connection);
        let asked = timeout(STALL_TIMEOUT, peers.call(SERVER, &question, within(3600)));
        assert!(matches!(asked.await, Ok(Err(_))));
    }
}
