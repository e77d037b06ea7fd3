//! What takes too long, or too much.

use ringwood_wire::handshake::Handshake;
use tokio::time::{advance, pause, resume};

use super::messages::{newcomer, shaken};
use super::*;
use crate::peer::stream::{self, Standing};
use crate::peer::{IDLE_MAX, SILENCE_MAX};

/// Short against all that a connection waits for.
const STEP: Duration = Duration::from_millis(250);

/// From now on time passes in steps, and sockets have their turn between them. A clock that is only paused leaps over
/// bytes that are on their way.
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

/// A connection that stands, whose dialled side a test plays itself.
async fn dialled() -> (Arc<Peers>, Standing) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peers = peers_of(config(1, 7, None), listener.local_addr().unwrap());
    peers.tell(SERVER, Kind::Membership, Vec::new());
    let (stream, _) = listener.accept().await.unwrap();
    let config = config(2, 7, None);
    let machine = Handshake::accept(config.local.clone(), config.challenge());
    let standing = stream::shake(stream, machine, None, &|_| Ok(())).await;
    let mut standing = standing.unwrap();
    standing.incoming.next().await.unwrap();
    (peers, standing)
}

#[tokio::test]
async fn peers_3_what_is_worked_on_is_bounded_with_its_answers() {
    let owner = Arc::new(Echoing::default());
    let (address, _serving) = listen("127.0.0.1:0", &owner).await;
    let peers = peers_of(config(1, 7, None), address);
    tokio::spawn({
        let peers = Arc::clone(&peers);
        async move { peers.ask(SERVER, &store("slow", 24), within(60)).await }
    });
    while owner.asked.load(SeqCst) == 0 {
        sleep(Duration::from_millis(5)).await;
    }
    let reply = peers.ask(SERVER, &store("k", 8), within(20)).await;
    assert_eq!(reply.err(), Some(Failure::Overloaded));
    assert_eq!(owner.asked.load(SeqCst), 1, "nothing was done");
    let reply = peers.ask(SERVER, &read("8"), within(20)).await;
    assert_eq!(reply.err(), Some(Failure::Silent));
    until_answered(&peers).await;
}

#[tokio::test]
async fn a_question_that_is_longer_than_a_frame_is_refused_and_others_go_on() {
    let (address, _serving) = listen("127.0.0.1:0", &Arc::new(Echoing::default())).await;
    let peers = peers_of(config(1, 7, None), address);
    let reply = peers.ask(SERVER, &store("k", 25), within(5)).await;
    assert_eq!(reply, Err(Failure::Refused));
    until_answered(&peers).await;
}

#[tokio::test]
async fn peers_3_who_dials_and_says_nothing_does_not_stay() {
    let (address, _serving) = listen("127.0.0.1:0", &Arc::new(Echoing::default())).await;
    let mut stranger = TcpStream::connect(address).await.unwrap();
    let mut newcomer = shaken(&newcomer(), address).await.unwrap();
    let mut member = shaken(&config(1, 7, None), address).await.unwrap();
    hurry(20 * STEP);
    assert!(timeout(IDLE_MAX, stranger.read_u8()).await.is_ok());
    assert!(timeout(IDLE_MAX, newcomer.incoming.next()).await.is_ok());
    assert!(timeout(20 * IDLE_MAX, member.incoming.next()).await.is_ok());
}

/// Asks so much of a node that neither reads nor answers.
async fn is_given_up(mib: usize) {
    let ((peers, _standing), question) = (dialled().await, store("k", mib));
    hurry(STEP);
    let asked = timeout(6 * SILENCE_MAX, peers.ask(SERVER, &question, within(3600)));
    assert_eq!(asked.await, Ok(Err(Failure::Silent)));
}

#[tokio::test]
async fn who_says_nothing_is_not_waited_for() {
    is_given_up(0).await;
}

#[tokio::test]
async fn who_takes_nothing_is_not_waited_for() {
    is_given_up(24).await;
}

#[tokio::test]
async fn who_works_long_on_an_answer_is_not_taken_for_gone() {
    let (address, _serving) = listen("127.0.0.1:0", &Arc::new(Echoing::default())).await;
    let peers = peers_of(config(1, 7, None), address);
    until_answered(&peers).await;
    hurry(STEP);
    let reply = peers.ask(SERVER, &read("slow"), within(60)).await;
    assert_eq!(reply, Ok(echo("slow".into())));
}

#[tokio::test]
async fn a_connection_that_nobody_uses_is_closed() {
    let (_peers, mut standing) = dialled().await;
    hurry(2 * STEP);
    let echoing = async {
        while let Ok(Some(frame)) = standing.incoming.next().await {
            let (head, mut bytes) = (Kind::Echoed.head(frame.head.request, true), Vec::new());
            head.write(&[], &mut bytes);
            let _ = stream::write(&mut standing.write, &mut bytes).await;
        }
    };
    assert!(timeout(2 * IDLE_MAX, echoing).await.is_ok());
}

/// An address at which every connection is closed, and how many were.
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
async fn a_node_that_is_gone_is_dialled_ever_more_seldom() {
    let (address, dialled) = deserted().await;
    let peers = peers_of(config(1, 7, None), address);
    peers.tell(SERVER, Kind::Membership, Vec::new());
    hurry(STEP);
    sleep(Duration::from_secs(30)).await;
    let dialled = dialled.load(SeqCst);
    assert!((2..40).contains(&dialled), "{dialled}");
}

#[tokio::test]
async fn a_node_that_is_gone_is_dialled_only_while_there_is_something_for_it() {
    let (address, dialled) = deserted().await;
    let peers = peers_of(config(1, 7, None), address);
    hurry(4 * STEP);
    for _ in 0..2 {
        let before = dialled.load(SeqCst);
        peers.tell(SERVER, Kind::Membership, Vec::new());
        sleep(2 * IDLE_MAX).await;
        let after = dialled.load(SeqCst);
        assert!(after > before);
        sleep(IDLE_MAX / 2).await;
        assert_eq!(dialled.load(SeqCst), after);
    }
}

#[tokio::test]
async fn peers_1_what_is_asked_just_as_the_connection_breaks_fails_at_once() {
    // Whether the end or the question is seen first is left to chance.
    for _ in 0..20 {
        let ((peers, standing), question) = (dialled().await, read("k"));
        drop(standing);
        let asked = timeout(SILENCE_MAX, peers.ask(SERVER, &question, within(3600)));
        assert!(matches!(asked.await, Ok(Err(_))));
    }
}
