//! The `changes` command: its output, its cursor file, and its end.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::Child;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::support::{Ran, Server, must, spawn_piped, wait_for};

/// A server whose default namespace keeps changes, and the path of a cursor file.
struct Consumer {
    server: Server,
    file: PathBuf,
    directory: TempDir,
}

impl Consumer {
    fn start() -> Self {
        let (directory, server) = Server::temporary();
        server.run(&["changes"]).assert_exit(4, "--keep-changes");
        must(&server, "namespace set default --keep-changes 1h");
        Self {
            server,
            file: directory.path().join("cursor"),
            directory,
        }
    }

    fn spawn(&self, flags: &[&str]) -> Child {
        let mut command = self.server.command(&["changes", "--cursor-file"]);
        spawn_piped(command.arg(&self.file).args(flags))
    }

    fn run(&self, flags: &[&str]) -> Ran {
        self.spawn(flags).wait_with_output().unwrap().into()
    }
}

#[test]
fn each_run_continues_the_last_one() {
    let consumer = Consumer::start();
    let server = &consumer.server;
    server.run(&["put", "a\tb", "x\u{1b}[2J\n"]).assert_ok();
    let ran = consumer.run(&["--all"]).assert_ok();
    assert_eq!(ran.out, "put\ta\\tb\tx\\u{1b}[2J\\n\n");
    assert_eq!(consumer.run(&["--all"]).assert_ok().out, "");

    server.run(&["delete", "a\tb"]).assert_ok();
    let cursor = fs::read_to_string(&consumer.file).unwrap();
    let edited = format!("\u{feff} {} \r\n\r\n", cursor.trim());
    let utf16 = Vec::from_iter(edited.encode_utf16().flat_map(u16::to_le_bytes));
    for contents in [edited.as_bytes(), &utf16] {
        fs::write(&consumer.file, contents).unwrap();
        let ran = consumer.run(&["-o", "json"]).assert_ok();
        assert_eq!(ran.out, "{\"op\":\"delete\",\"key\":\"a\\tb\"}\n");
    }
    let names = fs::read_dir(consumer.directory.path()).unwrap();
    assert!(
        names
            .flatten()
            .all(|one| one.path().extension().is_none_or(|end| end != "part"))
    );
}

#[test]
fn unusable_cursor_file_is_refused_and_unchanged() {
    let mut consumer = Consumer::start();
    must(&consumer.server, "put k v");
    fs::write(&consumer.file, "notes\n").unwrap();
    consumer.run(&["--all"]).assert_exit(2, "not a cursor");
    assert_eq!(fs::read_to_string(&consumer.file).unwrap(), "notes\n");
    fs::write(&consumer.file, "").unwrap();
    consumer.run(&[]).assert_exit(2, "it is empty");
    assert_eq!(consumer.run(&["--all"]).assert_ok().out, "put\tk\tv\n");
    consumer.run(&["--part", "5/4"]).assert_exit(2, "2/4");
    for path in ["data", "missing/cursor"] {
        consumer.file = consumer.directory.path().join(path);
        let ran = consumer.run(&["--all"]);
        ran.assert_exit(2, "as a cursor file");
        assert_eq!(ran.out, "");
    }
}

#[test]
fn closed_pipe_does_not_advance_the_cursor() {
    let consumer = Consumer::start();
    let mut follower = consumer.spawn(&["--follow"]);
    drop(follower.stdout.take());
    wait_for(|| consumer.file.exists().then_some(()));
    must(&consumer.server, "put k v");
    let ended = Ran::from(follower.wait_with_output().unwrap());
    assert_eq!(ended.err, "");
    assert_eq!(consumer.run(&[]).assert_ok().out, "put\tk\tv\n");
}

#[test]
#[cfg(target_os = "linux")]
fn output_that_stays_in_a_pipe_does_not_advance_the_cursor() {
    let consumer = Consumer::start();
    consumer.run(&[]).assert_ok();
    must(&consumer.server, "put k v");
    let mut command = consumer.spawn(&[]);
    let pipe = command.stdout.take().unwrap();
    wait_for(|| (rustix::io::ioctl_fionread(&pipe).unwrap() > 0).then_some(()));
    drop(pipe);
    command.wait().unwrap();
    assert_eq!(consumer.run(&[]).assert_ok().out, "put\tk\tv\n");
}

#[test]
#[ignore = "slow"]
fn follower_continues_after_a_crash_of_the_server_and_after_ctrl_c() {
    let mut consumer = Consumer::start();
    must(&consumer.server, "put a 1");
    let mut follower = consumer.spawn(&["--all", "--follow", "-o", "json"]);
    let lines = BufReader::new(follower.stdout.take().unwrap()).lines();
    let mut events = lines.map(|line| serde_json::from_str::<Value>(&line.unwrap()).unwrap());
    assert_eq!(events.next().unwrap()["value"], "1");
    consumer.server.kill();
    consumer.server.restart();
    must(&consumer.server, "delete a");
    assert!(events.any(|event| event["op"] == "delete"));
    kill_process(Pid::from_child(&follower), Signal::INT).unwrap();
    follower.wait().unwrap();
    must(&consumer.server, "put b 2");
    consumer.run(&[]).assert_ok().assert_stdout("put\tb\t2\n");
}
