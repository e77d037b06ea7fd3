//! Token authentication, and the checks on ports that are reachable beyond loopback.

use std::fs::{self, Permissions};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use crate::cluster::{TIMEOUT, free_address, start_nodes, wait_until};
use crate::support::{Ran, Server, must, ringwood, run, serve, wait_for};
use serde_json::Value;

const TOKEN: &str = "0123456789abcdef0123456789abcdef";
const NEXT: &str = "fedcba9876543210fedcba9876543210";

/// Writes a file that only its owner can read.
fn secret(directory: &Path, name: &str, text: &str) -> PathBuf {
    let path = directory.join(name);
    fs::write(&path, text).unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
    path
}

fn guarded(directory: &Path) -> (Server, PathBuf) {
    guarded_with(directory, &[])
}

/// Starts a server that requires a token, and returns it with the file of that token.
pub(crate) fn guarded_with(directory: &Path, flags: &[&str]) -> (Server, PathBuf) {
    let tokens = secret(directory, "tokens", &format!("{TOKEN}\n"));
    let arguments = ["--token-file", tokens.to_str().unwrap()];
    let server = Server::start_with(&directory.join("data"), &[&arguments, flags].concat());
    (server, tokens)
}

/// Creates a token with `options`, and returns its file, which is beside the file `root`.
pub(crate) fn issue(server: &Server, root: &Path, name: &str, options: &str) -> PathBuf {
    let command = format!(
        "--token-file {} token create {name} {options}",
        root.display()
    );
    secret(root.parent().unwrap(), name, &must(server, &command).out)
}

#[test]
fn every_command_sends_the_token_that_it_is_given() {
    let directory = tempfile::tempdir().unwrap();
    let (server, tokens) = guarded(directory.path());
    let file = tokens.to_str().unwrap();

    let refused = server.run(&["put", "k", "v"]);
    refused.assert_exit(2, "UNAUTHORIZED");
    refused.assert_stderr("--token-file");
    let put = server.run(&["--token-file", file, "put", "k", "v"]);
    assert_eq!(put.code, 0, "{put:?}");
    let reported = |arguments: &[&str]| {
        let mut command = server.command(arguments);
        run(command.env("RINGWOOD_TOKEN_FILE", &tokens))
    };
    assert_eq!(reported(&["get", "k"]).out, "v");
    let data = directory.path().join("data");
    for command in [
        &["status"][..],
        &["namespace", "list"],
        &["cluster", "where", "k"],
        &["scan"],
        &["export", "ndjson"],
        &["verify", data.to_str().unwrap()],
        &["bench", "a", "--records=20", "--duration=200ms"],
    ] {
        let ran = reported(command);
        assert_eq!(ran.code, 0, "{command:?}: {ran:?}");
    }
    // The prompt must pass the token on to its child processes.
    let repl = server.run_with(&["--token-file", file, "repl"], b"get k\nuse default\n");
    assert_eq!((repl.code, &*repl.out), (0, "v"), "{repl:?}");

    let wrong = secret(directory.path(), "wrong", NEXT);
    let refused = server.run(&["--token-file", wrong.to_str().unwrap(), "get", "k"]);
    assert_eq!(refused.code, 2, "{refused:?}");
    let short = secret(directory.path(), "short", "hunter2");
    for (file, why) in [
        ("/nowhere", "No such file"),
        (short.to_str().unwrap(), "16"),
    ] {
        let refused = server.run(&["--token-file", file, "get", "k"]);
        assert_eq!(refused.code, 2, "{refused:?}");
        assert!(
            refused.err.contains(file) && refused.err.contains(why),
            "{refused:?}"
        );
        assert!(!refused.err.contains("hunter2"), "{refused:?}");
    }
    let log = server.log();
    assert!(!log.contains(TOKEN) && !log.contains(NEXT), "{log}");
    assert!(!log.contains("can read"), "{log}");
}

#[test]
fn tokens_rotate_without_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let (server, tokens) = guarded(directory.path());
    let next = secret(directory.path(), "next", NEXT);
    let with = |file: &Path| {
        server
            .run(&["--token-file", file.to_str().unwrap(), "scan"])
            .code
    };
    let old = secret(directory.path(), "old", TOKEN);
    assert_eq!((with(&old), with(&next)), (0, 2));
    fs::write(&tokens, format!("{TOKEN}\n{NEXT}\n")).unwrap();
    wait_for(|| (with(&next) == 0).then_some(()));
    assert_eq!(with(&old), 0, "both are good");
    fs::write(&tokens, NEXT).unwrap();
    wait_for(|| (with(&old) == 2).then_some(()));
    fs::write(&tokens, "").unwrap();
    wait_for(|| {
        server
            .log()
            .contains("keeping the previous ones")
            .then_some(())
    });
    assert_eq!(
        (with(&old), with(&next)),
        (2, 0),
        "nothing is opened by a mistake"
    );
}

#[test]
fn ports_beyond_loopback_require_a_secret_or_insecure() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let tokens = secret(directory.path(), "tokens", TOKEN);
    let peers = secret(directory.path(), "peers", "what all nodes know");
    let (data, tokens) = (data.to_str().unwrap(), tokens.to_str().unwrap());
    let peers = peers.to_str().unwrap();
    let one = ["--data-dir", data, "--listen=0.0.0.0:0"];
    let unreachable = [&one[..], &["--peer-listen=0.0.0.0:0"]].concat();
    let both = [&unreachable[..], &["--peer-advertise=localhost:7410"]].concat();
    let refused = |command: &[&str], arguments: &[&[&str]], reported: &[&str]| {
        let ran: Ran = run(ringwood(command).args(arguments.concat()));
        assert_eq!(ran.code, 2, "{arguments:?}: {ran:?}");
        for reported in reported {
            assert!(
                ran.err.contains(reported),
                "{reported} is missing in {ran:?}"
            );
        }
    };
    for command in [&["serve"][..], &["config", "show"]] {
        refused(
            command,
            &[&one],
            &["listen in flag", "--token-file", "--insecure"],
        );
        let with_token = [&both[..], &["--token-file", tokens]];
        let reported = ["cluster.peer_listen in flag", "--peer-secret-file"];
        refused(command, &with_token, &reported);
        let with_secret = [&both[..], &["--peer-secret-file", peers]];
        refused(command, &with_secret, &["--token-file"]);
        let secrets = ["--token-file", tokens, "--peer-secret-file", peers];
        let reported = ["cluster.peer_listen in flag", "--peer-advertise"];
        refused(command, &[&unreachable[..], &secrets], &reported);
    }
    let all = [
        &both[..],
        &[
            "--token-file",
            tokens,
            "--peer-secret-file",
            peers,
            "--insecure",
        ],
    ];
    refused(&["dev"], &all, &["loopback", "ringwood serve"]);
    assert!(!Path::new(data).exists(), "nothing was started");

    let start = |flags: &[&str]| {
        let mut launch = serve(directory.path(), flags);
        launch.listen = "0.0.0.0:0".to_owned();
        Server::launch(launch)
    };
    let log_of = |mut server: Server| {
        server.kill();
        server.log()
    };
    let server = start(&["--token-file", tokens]);
    let address = format!("127.0.0.1:{}", server.url.rsplit(':').next().unwrap());
    for (token, status) in [("", "401"), (TOKEN, "404")] {
        let mut stream = TcpStream::connect(&address).unwrap();
        let request = format!(
            "GET /kv/k HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer \
             {token}\r\nConnection: close\r\n\r\n"
        );
        stream.write_all(request.as_bytes()).unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        assert!(
            answer.starts_with(&format!("HTTP/1.1 {status}")),
            "{answer}"
        );
    }
    let reported = log_of(server);
    assert!(
        !reported.contains("insecure") && !reported.contains(TOKEN),
        "{reported}"
    );
    assert!(reported.contains("http.allowed_hosts"), "{reported}");

    fs::set_permissions(tokens, Permissions::from_mode(0o644)).unwrap();
    fs::remove_dir_all(data).unwrap();
    let insecure = [&both[one.len()..], &["--insecure"]].concat();
    let reported = log_of(start(&insecure));
    for port in ["reach the client port", "reach the peer port"] {
        assert!(reported.contains(port), "{port} is missing in {reported}");
    }
    let reported = log_of(start(&[&insecure[..], &["--token-file", tokens]].concat()));
    assert!(!reported.contains("reach the client port"), "{reported}");
    assert!(reported.contains("reach the peer port"), "{reported}");
    assert!(
        reported.contains(&format!("can read {tokens}")),
        "{reported}"
    );
}

#[test]
fn invalid_token_files_are_rejected_without_leaking_tokens() {
    let directory = tempfile::tempdir().unwrap();
    let show = |file: &str| run(&mut ringwood(&["config", "show", "--token-file", file]));
    let place = directory.path().to_str().unwrap();
    for (text, why) in [
        ("", "no token"),
        ("\n\n", "no token"),
        ("####################\n# secret\n", "no token"),
        ("#secret-of-enough-length\n", "starts with # is a comment"),
        ("# old\rhunter2\r", "line 2 has 7 characters"),
        ("hunter2\n", "line 1 has 7 characters"),
        ("0123456789abcdef0123456789abcdef\nsecret", "line 2 has 6"),
        ("pässword-of-enough-length", "ASCII"),
        ("secret words of enough length", "ASCII"),
    ] {
        let file = secret(directory.path(), "bad", text);
        let refused = show(file.to_str().unwrap());
        assert_eq!(refused.code, 2, "{refused:?}");
        assert!(
            refused.err.contains("http.token_file in flag --token-file")
                && refused.err.contains(why),
            "{refused:?}"
        );
        assert!(
            !refused.err.contains("hunter2") && !refused.err.contains("secret"),
            "{refused:?}"
        );
    }
    for (file, why) in [("/nowhere", "No such file"), (place, "directory")] {
        assert!(show(file).err.contains(why), "{file}");
    }
    let file = secret(directory.path(), "good", TOKEN);
    let mut command = ringwood(&["config", "show", "--origin"]);
    let shown = run(command.env("RINGWOOD_HTTP_TOKEN_FILE", &file)).assert_ok();
    shown.assert_stdout("environment RINGWOOD_HTTP_TOKEN_FILE");
    assert!(!shown.out.contains(TOKEN), "{shown:?}");
    // RINGWOOD_TOKEN_FILE is for clients, and a server must not read it.
    let mut command = ringwood(&["config", "show"]);
    run(command.env("RINGWOOD_TOKEN_FILE", "/nowhere")).assert_ok();
}

#[test]
fn token_create_prints_only_the_secret_and_takes_a_namespace() {
    let directory = tempfile::tempdir().unwrap();
    let (server, root) = guarded(directory.path());
    let as_holder = |file: &Path, line: &str| {
        let mut command = server.command(&line.split(' ').collect::<Vec<_>>());
        run(command.env("RINGWOOD_TOKEN_FILE", file))
    };
    for (name, options, namespace) in [
        ("wide", "--expires 90d", Value::Null),
        ("narrow", "-n default --prefix a/", "default".into()),
    ] {
        let created = as_holder(
            &root,
            &format!("token create {name} --role writer {options}"),
        );
        assert_eq!((created.out.len(), &*created.err), (53, ""), "{created:?}");
        let file = secret(directory.path(), name, &created.out);
        let me = as_holder(&file, "whoami -o json").json();
        assert!(me["name"] == name && me["namespace"] == namespace, "{me}");
        assert!(!as_holder(&root, "token list -o json").out.contains("rwt_"));
        let by_secret = as_holder(&root, &format!("token revoke {}", created.out.trim()));
        assert!(by_secret.code == 2 && !by_secret.err.contains("rwt_"));
    }
    let listed = as_holder(&root, "token list -n default").out;
    assert!(
        listed.contains("narrow") && !listed.contains("wide"),
        "{listed}"
    );
    for (line, code) in [
        ("token create other --role reader --prefix a/", 2),
        ("token create wide --role reader", 4),
        ("token revoke wide", 0),
        ("token revoke wide", 3),
    ] {
        let ran = as_holder(&root, line);
        assert_eq!((ran.code, &*ran.out), (code, ""), "{line}: {ran:?}");
    }
    assert_eq!(as_holder(&directory.path().join("wide"), "whoami").code, 2);
    assert!(!server.log().contains("rwt_"));
}

#[test]
fn token_create_warns_of_an_open_node_and_refuses_a_lifetime_without_a_unit() {
    let (_directory, server) = Server::temporary();
    let create = |expires| server.run(&["token", "create", "app", "--role=reader", expires]);
    create("--expires=90").assert_exit(2, "needs a unit");
    let created = create("--expires=90d");
    assert!(created.code == 0 && created.out.starts_with("rwt_"));
    created.assert_stderr("no --token-file");
}

/// Libraries reconnect after a closed connection, but an error reply ends a Celery worker.
#[test]
#[ignore = "slow"]
fn decommissioned_node_closes_redis_connections_without_an_error() {
    let directory = tempfile::tempdir().unwrap();
    let tokens = secret(directory.path(), "tokens", TOKEN);
    let access = ["--token-file", tokens.to_str().unwrap()];
    let start = |name: &str, peers: &str, flags: &[&str]| {
        let own = ["--name", name, "--peer-listen", peers, "--partitions=4"];
        let flags = [&own, flags, &access].concat();
        Server::start_with(&directory.path().join(name), &flags)
    };
    let (peers, redis) = (free_address(), free_address());
    let first = start("n1", &peers, &[]);
    let admin = |command: &str| {
        let words = Vec::from_iter(command.split(' ').chain(access));
        first.run(&words).assert_ok().out
    };
    let token = admin("token create app --role writer");
    admin("namespace create redis --mode strong");
    let flags = ["--join", &peers, "--resp-listen", &redis];
    let second = start("n2", &free_address(), &flags);
    let app = secret(directory.path(), "app", &token);
    let whoami = ["whoami", "--token-file", app.to_str().unwrap()];
    wait_until("n2 accepts the token", || second.run(&whoami).code == 0);

    let clients = ["BLPOP jobs 0", "SUBSCRIBE news"].map(|command| {
        let mut client = TcpStream::connect(&redis).unwrap();
        client.set_read_timeout(Some(TIMEOUT)).unwrap();
        write!(client, "AUTH {}\r\n{command}\r\n", token.trim()).unwrap();
        let mut accepted = [0; 5];
        client.read_exact(&mut accepted).unwrap();
        assert_eq!(&accepted, b"+OK\r\n");
        client
    });
    admin("cluster leave n2 --allow-under-replication --wait");
    for mut client in clients {
        let mut replies = String::new();
        client.read_to_string(&mut replies).unwrap();
        assert!(!replies.contains('-'), "{replies}");
    }
}

#[test]
fn starting_node_answers_an_issued_token_with_loading_and_closes_the_connection() {
    let directory = tempfile::tempdir().unwrap();
    let tokens = secret(directory.path(), "tokens", TOKEN);
    let (peers, other, redis) = (free_address(), free_address(), free_address());
    let start = |name: &str, flags: &[&str]| {
        let own = [
            "--name",
            name,
            "--partitions=4",
            "--token-file",
            tokens.to_str().unwrap(),
        ];
        Server::start_with(&directory.path().join(name), &[&own, flags].concat())
    };
    let mut voter = start("n1", &["--peer-listen", &peers]);
    let mut node = start(
        "n2",
        &[
            "--peer-listen",
            &other,
            "--join",
            &peers,
            "--resp-listen",
            &redis,
        ],
    );
    voter.kill();
    node.kill();
    node.begin_restart();
    wait_until("the listener is open", || {
        TcpStream::connect(&redis).is_ok()
    });
    let mut client = TcpStream::connect(&redis).unwrap();
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    write!(client, "AUTH rwt_{:048}\r\n", 0).unwrap();
    let reply = std::io::read_to_string(client).unwrap();
    assert!(reply.starts_with("-LOADING"), "{reply}");
}

#[test]
#[ignore = "slow"]
fn tokens_5_revocation_fails_until_every_member_has_confirmed_it() {
    let directory = tempfile::tempdir().unwrap();
    let root = secret(directory.path(), "tokens", TOKEN);
    let file = root.to_str().unwrap();
    let [first, second] = start_nodes(directory.path(), "4", &["--token-file", file]);
    let admin = |command: &str| {
        let mut command = first.command(&Vec::from_iter(command.split(' ')));
        run(command.env("RINGWOOD_TOKEN_FILE", file))
    };
    admin("namespace create shop").assert_ok();
    issue(&first, &root, "tenant", "--role reader --namespace shop");
    let token = issue(&first, &root, "app", "--role reader");
    let whoami = || second.run(&["--token-file", token.to_str().unwrap(), "whoami"]);
    wait_until("the second node has the token", || whoami().code == 0);

    // The others cannot tell a frozen node from one that is cut off.
    second.freeze();
    for _ in 0..2 {
        let revocation = admin("token revoke app");
        revocation.assert_exit(
            5,
            "is revoked, but these nodes have not confirmed that: n1.",
        );
    }
    admin("namespace drop shop --yes").assert_ok();
    admin("token revoke tenant").assert_exit(5, "have not confirmed that: n1.");

    second.resume();
    wait_until("all nodes confirm", || admin("token revoke app").code == 0);
    whoami().assert_exit(2, "UNAUTHORIZED");
    wait_until("a typo is reported", || admin("token revoke ap").code == 3);
}
