//! The databases of `import redis` are standbys, so the import and the clients cannot harm each other.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::Duration;

use ringwood_redis::migration::Reader;
use ringwood_testkit::http;
use ringwood_testkit::resp::encode;
use serde_json::Value;

use super::rdb::{fixture, with_listener};
use crate::cluster::wait_until;
use crate::support::{Server, must, run};
use crate::upgrade::redis_reply;

/// Starts a source that answers each `PSYNC` with a snapshot. Returns its URL and its replication links.
/// Its `SCAN` never ends, so the import keeps comparing.
fn start_source() -> (String, Receiver<TcpStream>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("redis://{}", listener.local_addr().unwrap());
    let (opened, links) = mpsc::channel();
    thread::spawn(move || {
        for socket in listener.incoming() {
            let opened = opened.clone();
            thread::spawn(move || serve(socket.unwrap()).map(|link| opened.send(link)));
        }
    });
    (url, links)
}

/// Answers commands until the connection ends, or until it becomes a replication link, which it returns.
fn serve(mut socket: TcpStream) -> Option<TcpStream> {
    const INFO: &str = "master_replid:id\r\nmaster_repl_offset:0\r\n";
    let mut requests = Reader {
        input: io::BufReader::new(socket.try_clone().unwrap()),
        offset: 0,
    };
    loop {
        let reply = match &requests.command().ok()?[0][..] {
            b"psync" => break,
            b"info" => format!("${}\r\n{INFO}\r\n", INFO.len()),
            b"scan" => {
                thread::sleep(Duration::from_millis(20));
                "*2\r\n$1\r\n1\r\n*0\r\n".to_owned()
            }
            _ => "+OK\r\n".to_owned(),
        };
        socket.write_all(reply.as_bytes()).ok()?;
    }
    let snapshot = fixture("valkey-9.1-extras");
    write!(socket, "+FULLRESYNC id 0\r\n${}\r\n", snapshot.len()).ok()?;
    socket.write_all(&snapshot).ok()?;
    Some(socket)
}

/// Starts a proxy for the Redis listener at `address` that refuses the commands which store a snapshot.
fn start_refusing_proxy(address: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let own = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for client in listener.incoming() {
            let mut client = client.unwrap();
            let mut node = TcpStream::connect(&address).unwrap();
            let mut replies = (node.try_clone().unwrap(), client.try_clone().unwrap());
            thread::spawn(move || io::copy(&mut replies.0, &mut replies.1));
            thread::spawn(move || {
                let mut buffer = vec![0; 1 << 16];
                while let Ok(len @ 1..) = client.read(&mut buffer) {
                    let request = &buffer[..len];
                    _ = match request.windows(7).any(|word| word == b"restore") {
                        true => client.write_all(b"-NOPERM refused by the proxy\r\n"),
                        false => node.write_all(request),
                    };
                }
            });
        }
    });
    own
}

fn position(node: &Server) -> Value {
    http::ask(&node.url, "/v1/namespaces/redis/positions/standby").unwrap()
}

#[test]
fn follow_5_broken_stream_erases_no_write_of_a_client() {
    let (_directory, node, redis) = with_listener();
    let (url, links) = start_source();
    thread::scope(|scope| {
        let words = ["import", "redis", &url, "--follow", "--replace"];
        let mut command = node.command(&words);
        let import = scope.spawn(move || run(&mut command));
        let mut link = links.recv().unwrap();
        let mut stream = Vec::new();
        encode(&["set", "streamed", "1"], &mut stream);
        link.write_all(&stream).unwrap();
        wait_until("the stream is applied", || {
            redis_reply(&redis, "GET streamed") == "1"
        });

        // A new snapshot would erase this write, so it must not be acknowledged.
        let early = redis_reply(&redis, "SET early 1");
        assert!(early.contains("namespace promote"), "{early}");
        wait_until("the lag is reported", || position(&node)["lag_ms"].is_u64());

        must(&node, "namespace promote redis");
        assert_eq!(
            redis_reply(&redis, "SET own 1\r\nEXISTS ringwood:import"),
            "+OK :0"
        );
        // Neither a late command nor a new snapshot may change the promoted database.
        stream.clear();
        encode(&["del", "own"], &mut stream);
        _ = link.write_all(&stream);
        _ = link.shutdown(Shutdown::Both);
        import.join().unwrap().assert_stderr("promoted");
    });
    assert_eq!(redis_reply(&redis, "GET own\r\nGET text"), "1 hello");
    node.run(&["import", "redis", &url])
        .assert_exit(1, "already has keys");
}

#[test]
fn failed_import_serves_no_partial_copy() {
    let (_directory, node, redis) = with_listener();
    let (url, _links) = start_source();
    let proxy = start_refusing_proxy(redis.clone());
    let failed = node.run(&["import", "redis", &url, "--listener", &proxy]);
    failed.assert_exit(1, "refused by the proxy");

    // The source has this key, so "not found" would be a wrong answer.
    let reply = redis_reply(&redis, "GET text");
    assert!(reply.starts_with("-LOADING"), "{reply:?}");
    failed.assert_stderr("ringwood namespace promote");
}
