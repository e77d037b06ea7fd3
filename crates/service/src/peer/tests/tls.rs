//! Tests of peer connections with mutual TLS, and of clusters that move to it.

use super::messages::established;
use super::*;
use crate::peer::PeerSecret;
use crate::tls::tests::{authority, node, node_files};
use crate::tls::{Mode, PeerTls, Reloadable};

fn with_tls(node: u64, tls: Option<PeerTls>) -> PeerConfig {
    PeerConfig {
        tls,
        ..config(node, 7, None)
    }
}

async fn listen_with(tls: Option<PeerTls>) -> SocketAddr {
    let listener = PeerListener::bind(([127, 0, 0, 1], 0).into()).await;
    let listener = listener.unwrap();
    let address = listener.address().unwrap();
    tokio::spawn(listener.serve(with_tls(2, tls), Arc::new(Echoing::default())));
    address
}

/// Returns whether a connection uses TLS, or the reason why there is none.
async fn connect(dialler: Option<PeerTls>, address: SocketAddr) -> Result<bool, ConnectionError> {
    let stream = crate::peer::socket::connect(&address.to_string(), dialler.as_ref()).await?;
    established(&with_tls(1, dialler), address).await?;
    Ok(matches!(stream, Stream::Tls(_)))
}

#[tokio::test]
async fn tls_1_neighbouring_modes_connect_and_required_mode_refuses_plain_text() {
    use Mode::{Optional, Required};
    let ca = authority();
    for (dialler, listener, uses_tls) in [
        (None, Some(Optional), Some(false)),
        (Some(Optional), None, Some(false)),
        (Some(Optional), Some(Optional), Some(true)),
        (Some(Optional), Some(Required), Some(true)),
        (Some(Required), Some(Optional), Some(true)),
        (Some(Required), Some(Required), Some(true)),
        (Some(Required), None, None),
        (None, Some(Required), None),
    ] {
        let address = listen_with(listener.map(|mode| node(&ca, mode))).await;
        let result = connect(dialler.map(|mode| node(&ca, mode)), address).await;
        if dialler.is_none() && uses_tls.is_none() {
            assert!(matches!(result, Err(ConnectionError::PeerUsesTls)));
        }
        assert_eq!(result.ok(), uses_tls, "{dialler:?} to {listener:?}");
    }
}

#[tokio::test]
async fn rejected_certificate_does_not_lead_to_plain_text() {
    let address = listen_with(Some(node(&authority(), Mode::Optional))).await;
    let foreign = node(&authority(), Mode::Optional);
    let error = connect(Some(foreign), address).await.unwrap_err();
    assert!(error.is_refusal() && error.to_string().contains("CA"));
}

#[tokio::test]
async fn secret_is_checked_inside_tls() {
    let tls = node(&authority(), Mode::Required);
    let address = listen_with(Some(tls.clone())).await;
    let mut dialler = config(1, 7, Some(b"0123456789abcdef"));
    dialler.tls = Some(tls);
    let refused = established(&dialler, address).await;
    assert!(matches!(refused, Err(ConnectionError::Handshake(_))));
}

#[tokio::test]
async fn large_messages_pass_while_other_handshakes_stall() {
    let ca = authority();
    let address = listen_with(Some(node(&ca, Mode::Required))).await;
    let mut stalled = TcpStream::connect(address).await.unwrap();
    stalled.write_all(&[22, 3, 1]).await.unwrap();
    let peers = peers_of(with_tls(1, Some(node(&ca, Mode::Required))), address);
    // The response exceeds the buffers of the sockets, so its last records wait for a flush.
    let reply = peers.call(SERVER, &read("12"), within(60)).await;
    assert!(reply == Ok(echo(vec![0; 12 << 20].into())));
}

#[tokio::test(start_paused = true)]
async fn peers_3_stalled_tls_handshake_is_closed() {
    let address = listen_with(Some(node(&authority(), Mode::Required))).await;
    for start in [&[][..], &[22, 3, 1]] {
        let mut stalled = TcpStream::connect(address).await.unwrap();
        stalled.write_all(start).await.unwrap();
        assert!(stalled.read_u8().await.is_err());
    }
}

/// Connects two nodes, calls `remove`, and waits until requests fail.
async fn assert_removal_disconnects(
    dialler: PeerConfig,
    server: PeerConfig,
    remove: impl FnOnce(),
) {
    let listener = PeerListener::bind(([127, 0, 0, 1], 0).into()).await;
    let listener = listener.unwrap();
    let peers = peers_of(dialler, listener.address().unwrap());
    tokio::spawn(listener.serve(server, Arc::new(Echoing::default())));
    until_answered(&peers).await;
    remove();
    let deadline = within(20);
    while peers.call(SERVER, &read("k"), within(20)).await.is_ok() {
        assert!(Instant::now() < deadline, "the connection stays open");
        sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn peers_7_removal_of_a_secret_or_a_ca_ends_the_connections_in_both_directions() {
    let by_secret = async |side: usize| {
        let secrets = [(); 2].map(|()| PeerSecret::new(b"0123456789abcdef").unwrap());
        let [dialler, server] = [(0, 1), (1, 2)].map(|(index, id)| PeerConfig {
            secret: Some(secrets[index].clone()),
            ..config(id, 7, None)
        });
        let next = PeerSecret::new(b"fedcba9876543210").unwrap();
        assert_removal_disconnects(dialler, server, || secrets[side].replace(&next)).await;
    };
    let by_ca = async |side: usize| {
        let ca = authority();
        let both = [(); 2].map(|()| node(&ca, Mode::Required));
        let dialler = with_tls(1, Some(both[0].clone()));
        let server = with_tls(2, Some(both[1].clone()));
        let remove = || both[side].replace(&node_files(&authority())).unwrap();
        assert_removal_disconnects(dialler, server, remove).await;
    };
    tokio::join!(by_secret(0), by_secret(1), by_ca(0), by_ca(1));
}
