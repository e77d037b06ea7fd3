//! Cleanup on SIGHUP, SIGTERM and SIGINT, and when the terminal closes. A server instead reloads
//! its files on SIGHUP.

use std::fs::{self, File};
use std::io::Read;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use ringwood_testkit::Process;

use crate::cluster::{free_address, wait_until};
use crate::support::{Server, Terminal, ringwood, wait_for};

fn send(signal: &str, child: &Child) {
    ringwood_testkit::signal(child, signal).unwrap();
}

fn ended(child: &mut Child) -> ExitStatus {
    wait_for(|| child.try_wait().unwrap())
}

fn has_records(server: &Server) -> bool {
    !server
        .run(&["scan", "bench/", "--limit", "1"])
        .out
        .is_empty()
}

const BENCH: [&str; 5] = [
    "bench",
    "a",
    "--records=2000",
    "--duration=5m",
    "--buffered",
];

#[test]
#[ignore = "slow"]
fn bench_cleans_up_on_every_shutdown_signal() {
    let (_directory, server) = Server::temporary();
    for signal in ["HUP", "TERM", "INT"] {
        let terminal = Terminal::open();
        let mut child = terminal.spawn(server.command(&BENCH));
        wait_for(|| has_records(&server).then_some(()));
        // A signal that arrives before the handlers are installed would kill the process.
        std::thread::sleep(Duration::from_millis(100));
        if signal == "HUP" {
            drop(terminal);
        }
        send(signal, &child);
        assert_eq!(ended(&mut child).code(), Some(6), "{signal}");
        assert!(!has_records(&server), "{signal}");
    }
}

#[test]
fn ignored_sighup_stays_ignored() {
    let (_directory, server) = Server::temporary();
    let ringwood = server.command(&BENCH);
    let mut command = Command::new("sh");
    command.args(["-c", "trap '' HUP; exec \"$0\" \"$@\""]);
    command
        .arg(ringwood.get_program())
        .args(ringwood.get_args());
    command
        .env("RINGWOOD_URL", &server.url)
        .stderr(Stdio::null())
        .stdout(Stdio::null());
    let mut child = command.spawn().unwrap();
    wait_for(|| has_records(&server).then_some(()));
    send("HUP", &child);
    std::thread::sleep(Duration::from_millis(500));
    assert_eq!(child.try_wait().unwrap(), None, "it goes on");
    send("TERM", &child);
    assert_eq!(ended(&mut child).code(), Some(6));
}

#[test]
#[ignore = "slow"]
fn status_watch_restores_the_screen_on_a_signal() {
    let (_directory, server) = Server::temporary();
    for signal in ["HUP", "TERM", "INT"] {
        let terminal = Terminal::open();
        let mut command = server.command(&["status", "--watch", "--every", "100ms"]);
        command.env("TERM", "xterm");
        let mut child = terminal.spawn(command);
        let mut screen = File::from(terminal);
        let mut shown = Vec::new();
        let mut buffer = [0; 4096];
        while !String::from_utf8_lossy(&shown).contains("namespace default") {
            let read = screen.read(&mut buffer).unwrap();
            shown.extend_from_slice(&buffer[..read]);
        }
        send(signal, &child);
        // The read fails once the command has closed the terminal.
        let _ = screen.read_to_end(&mut shown);
        assert_eq!(ended(&mut child).code(), Some(0), "{signal}");
        let shown = String::from_utf8_lossy(&shown).into_owned();
        assert!(shown.contains("\x1b[?1049l"), "{signal}: {shown:?}");
    }
    let terminal = Terminal::open();
    let mut child = terminal.spawn(server.command(&["status", "--watch", "--every", "100ms"]));
    std::thread::sleep(Duration::from_millis(500));
    drop(terminal);
    send("HUP", &child);
    assert_eq!(ended(&mut child).code(), Some(0), "the terminal is gone");
}

#[test]
fn server_reloads_on_sighup_while_it_serves_and_while_it_waits_to_join() {
    let waits = format!(
        "--peer-listen=127.0.0.1:0 --bootstrap-expect=2 --join={}",
        free_address()
    );
    for (flags, started) in [("", "is ready"), (&*waits, "refuses connections")] {
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| fs::write(directory.path().join(name), text).unwrap();
        write("config.toml", "log.filter = 'warn'");
        write("tokens", "0123456789abcdef0123456789abcdef");
        let log = directory.path().join("log");
        let mut command = ringwood(&["serve", "--config=config.toml", "--token-file=tokens"]);
        command
            .args(["--listen=127.0.0.1:0", "--memory-budget=64MiB"])
            .args(flags.split_whitespace())
            .current_dir(directory.path())
            .stderr(File::create(&log).unwrap());
        let mut process = Process::spawn(&mut command).unwrap();
        let server = &mut process.child;
        let expect = |text| wait_until(text, || fs::read_to_string(&log).unwrap().contains(text));
        expect(started);
        // The last message is at level `info`, so it shows that the new filter applies.
        for (config, logged) in [
            ("not TOML", "keeping the previous log.filter"),
            ("log.filter = 'info'", "SIGHUP: reloaded"),
        ] {
            write("config.toml", config);
            send("HUP", server);
            expect(logged);
        }
        write("tokens", "");
        send("HUP", server);
        expect("nothing was reloaded");
        send("TERM", server);
        assert_eq!(ended(server).code(), Some(0));
    }
}
