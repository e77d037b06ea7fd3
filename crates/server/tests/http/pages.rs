//! Web pages of other origins must not be able to use a server on the browser's machine.

use ringwood_server::{BindError, Server, ServerConfig};

use crate::Running;
use crate::client::Client;

/// Sends a raw request with the given header lines.
async fn answered(
    client: &mut Client,
    method: &str,
    path: &str,
    head: &str,
) -> crate::client::Answer {
    let request = format!("{method} {path} HTTP/1.1\r\n{head}Content-Length: 0\r\n\r\n");
    client.send(request.as_bytes()).await;
    client.answer(false).await
}

#[tokio::test(flavor = "multi_thread")]
async fn allowed_hosts_are_served_and_an_invalid_list_is_rejected() {
    let config = |hosts: &[&str]| ServerConfig {
        allowed_hosts: hosts.iter().map(|&host| host.to_owned()).collect(),
        ..ServerConfig::default()
    };
    let server = Running::with(config(&["ring.example"])).await;
    let mut client = Client::connect(server.address).await;
    let listed = "Host: Ring.example:80\r\nOrigin: http://Ring.example:80\r\n";
    assert_eq!(
        answered(&mut client, "PUT", "/kv/a", listed).await.status,
        204
    );
    assert_eq!(
        answered(&mut client, "GET", "/kv/a", "Host: [::1]\r\n")
            .await
            .status,
        200
    );
    let elsewhere = "Host: ring.example\r\nOrigin: http://evil.example\r\n";
    let refused = answered(&mut client, "GET", "/kv/a", elsewhere).await;
    assert_eq!(refused.code(), "ORIGIN_FORBIDDEN");
    let mut wrong = config(&["http://ring.example"]);
    wrong.listen.set_port(0);
    let refused = Server::bind(wrong, server.node.clone()).unwrap_err();
    assert!(matches!(refused, BindError::InvalidHost(_)), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn http2_authority_is_checked_like_the_host_header() {
    let server = Running::start().await;
    let mut client = crate::client::Http2::connect(server.address).await;
    for (uri, host, status) in [
        ("http://localhost/kv/none", None, 404),
        ("http://localhost/kv/none", Some("localhost"), 404),
        ("http://evil.example/kv/none", None, 403),
        ("http://localhost/kv/none", Some("evil.example"), 400),
    ] {
        let headers: Vec<_> = host.iter().map(|&host| ("host", host)).collect();
        let answer = client.call("GET", uri, &headers, b"").await;
        assert_eq!(answer.status(), status, "{uri} {host:?}");
    }
}
