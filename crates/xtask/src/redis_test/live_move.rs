//! `cargo xtask move-test`: moves mixed keys from a Valkey under writes with `import redis --follow`.
//!
//! The importer uses mutual TLS. It is killed once, and later loses its connection.
//! It must resume without a snapshot, and its comparison must find nothing, so no command was lost or
//! applied twice. The test then checks that the comparison does find differences. Finally it compares
//! the source with Ringwood, with the file of `valkey-cli --rdb`, and with an import of the source's
//! append-only directory.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ringwood_testkit::resp::{Connection, Value};
use ringwood_testkit::{Process, http, ports, threads, wait};
use serde_json::Value as Json;

use super::generate::Generator;
use super::round_trip::{
    Arguments, BATCH_LEN, DATABASES, EXPIRY_SKEW_SECONDS, compare, create, fill, load, must,
};
use super::{connect, start_reference};
use crate::server::Server;

const TIME_LIMIT: Duration = Duration::from_secs(3600);
const REPAIR_LIMIT: Duration = Duration::from_secs(120);
const PAUSE: Duration = Duration::from_millis(20);

/// Changes of the key `@`, most of which are not idempotent. Those for another type fail on the source.
const WRITES: [&str; 12] = [
    "incr @",
    "rpush @ V",
    "lpop @",
    "hincrby @ n 1",
    "hexpireat @ FUTURE fields 1 n",
    "spop @",
    "zincrby @ 1 M",
    "xadd @ maxlen ~ 5 * f V",
    "xreadgroup group g c count 1 streams @ >",
    "expireat @ FUTURE",
    "set @ 1 ifeq 12",
    "incr writes",
];

/// A running import, and the file with its lines of progress.
struct Import {
    process: Process,
    lines: PathBuf,
}

pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    ensure!(arguments.keys >= 10, "the test needs at least 10 keys");
    let (binary, directory) = (arguments.binary.path(root)?, tempfile::tempdir()?);
    let [from, to] = ["from", "to"].map(|name| directory.path().join(name));
    [&from, &to].into_iter().try_for_each(fs::create_dir)?;
    let (_source, mut source) = start_reference(&arguments.valkey, &from)?;
    let mut random = Generator::new(arguments.seed, false);
    let keys = fill(&mut source, &mut random, arguments.keys)?;
    must(
        &mut source,
        &[random.fill("config set appendonly yes appendfsync no")],
    )?;
    let address = ports::free_address()?;
    let server = Server::start_with(
        &binary,
        directory.path(),
        &[format!("resp_listen={address}")],
    )?;
    let importer = |kind: &str| {
        let mut command = Command::new(&binary);
        command.args(["--url", server.url(), "--output", "json", "import", kind]);
        command
    };
    let origin = source.server_address()?;
    let access = enable_tls(&binary, &mut source, directory.path())?;
    let start = || Import::start(importer("redis").args(&access), directory.path());

    println!("moving the keys");
    let ((), import) = threads::beside(
        |is_over| write(origin, &mut random, &keys, is_over),
        || kill_and_resume(&mut source, start),
    )?;
    let tamper = |line: &str| write_as_import(server.url(), address, line);
    find_differences(import, &mut source, &mut connect(address)?, &tamper)?;
    let again = importer("redis")
        .arg(format!("redis://{origin}"))
        .output()?;
    ensure!(
        String::from_utf8_lossy(&again.stderr).contains("--replace"),
        "a second import was not refused"
    );

    println!("comparing the copy and its RDB file");
    let mut download = Command::new(arguments.valkey.with_file_name("valkey-cli"));
    let downloaded = download
        .args(["-p", &address.port().to_string(), "--rdb"])
        .arg(to.join("dump.rdb"))
        .output()?;
    ensure!(downloaded.status.success(), "{downloaded:?}");
    let (_copy, copy) = load(&arguments.valkey, &to)?;
    compare(
        &mut source,
        [("Ringwood", connect(address)?), ("its RDB file", copy)],
        &keys,
        0,
        agree,
    )?;

    println!("importing the append-only files");
    await_rewrite(&mut source)?;
    connect(address)?.call(&["flushall"])?;
    ensure!(
        importer("aof")
            .arg(from.join("appendonlydir"))
            .stdout(Stdio::null())
            .status()?
            .success(),
        "the import of the append-only files failed"
    );
    compare(
        &mut source,
        [("the replayed files", connect(address)?)],
        &keys,
        EXPIRY_SKEW_SECONDS,
        agree,
    )?;
    println!(
        "{} keys with seed {}: no difference",
        keys.len(),
        arguments.seed
    );
    Ok(())
}

/// Opens a port for TLS on the source, and returns the arguments with which an import connects to it.
fn enable_tls(binary: &Path, source: &mut Connection, directory: &Path) -> Result<Vec<String>> {
    let address = ports::free_address()?;
    let created = Command::new(binary.canonicalize()?)
        .args(["cert", "create", &format!("n1={}", address.ip())])
        .current_dir(directory)
        .output()?;
    ensure!(created.status.success(), "{created:?}");
    let mut access = vec![format!("rediss://{address}")];
    let mut config = ["config", "set", "tls-port", &address.port().to_string()]
        .map(String::from)
        .to_vec();
    for (name, file) in [
        ("ca-cert", "ca.crt"),
        ("cert", "tls.crt"),
        ("key", "tls.key"),
    ] {
        let path = directory.join("certs/n1").join(file).display().to_string();
        access.push(format!("--source-{name}={path}"));
        config.extend([format!("tls-{name}-file"), path]);
    }
    must(source, &[config]).and(Ok(access))
}

/// Changes and replaces random keys, at a bounded rate.
fn write(
    source: SocketAddr,
    random: &mut Generator,
    keys: &[String],
    is_over: &AtomicBool,
) -> Result<()> {
    let mut source = connect(source)?;
    while !is_over.load(Relaxed) {
        let at = random.below(keys.len());
        source.call(&["select", DATABASES[at / BATCH_LEN % DATABASES.len()]])?;
        let mut commands = vec![random.fill("multi")];
        if random.below(4) == 0 {
            commands.push(vec!["del".to_owned(), keys[at].clone()]);
            commands.extend(create(random, &keys[at]));
        }
        commands.extend(WRITES.map(|template| random.fill(&template.replace('@', &keys[at]))));
        commands.push(random.fill("exec"));
        source.pipeline(&commands)?;
        thread::sleep(PAUSE / 2);
    }
    Ok(())
}

fn kill_and_resume(source: &mut Connection, start: impl Fn() -> Result<Import>) -> Result<Import> {
    let mut first = start()?;
    first.until(|line| line["commands"].as_u64() > Some(0))?;
    first.process.kill()?;
    let mut second = start()?;
    let line = second.until(|line| line["equal"] == true)?;
    ensure!(
        line["snapshots"] == 0 && line["recopied"] == 0,
        "the import has not resumed exactly: {line}"
    );
    ensure!(
        source
            .call(&["info", "stats"])?
            .text()
            .contains("sync_full:1\r"),
        "the source has sent a second snapshot"
    );
    Ok(second)
}

/// Sends a command to database 0 with the term of the import, because a standby refuses other writers.
fn write_as_import(url: &str, address: SocketAddr, line: &str) -> Result<()> {
    let current = http::ask(url, "/v1/namespaces/redis/role")?["current"].take();
    let uid = current["uid"].as_str().context("the role has no uid")?;
    let term = format!("ringwood.term {uid}.{}", current["term"]);
    let words = |line: &str| Vec::from_iter(line.split(' ').map(str::to_owned));
    must(&mut connect(address)?, &[words(&term), words(line)]).map(drop)
}

/// Changes Ringwood behind the import, breaks the link, and ends the import once it has noticed.
fn find_differences(
    mut import: Import,
    source: &mut Connection,
    target: &mut Connection,
    tamper: &dyn Fn(&str) -> Result<()>,
) -> Result<()> {
    let mut random = Generator::new(0, false);
    tamper("set writes -5")?;
    tamper("set stray 1")?;
    source.call(&["client", "kill", "type", "replica"])?;
    import.until(|line| line["equal"] == true && line["recopied"].as_u64() >= Some(2))?;
    write_to_expired_key(source, target, tamper)?;
    // The import must replace both of its ordinary connections, also during the switch.
    target.call(&["client", "kill", "type", "normal"])?;
    source.call(&["client", "kill", "type", "normal"])?;
    // Ringwood has no `MOVE`, so the import must copy the key.
    must(
        source,
        &[
            "select 1",
            "set key:5 moved",
            "select 0",
            "del key:5",
            "select 1",
            "move key:5 0",
        ]
        .map(|line| random.fill(line)),
    )?;
    ensure!(import.process.stop()?.success(), "the import has failed");
    Ok(())
}

/// Checks that the import repairs a key that is gone when a write to it arrives, as after its expiry.
fn write_to_expired_key(
    source: &mut Connection,
    target: &mut Connection,
    tamper: &dyn Fn(&str) -> Result<()>,
) -> Result<()> {
    let arrives = |target: &mut Connection, expected: &str| {
        wait::retry(REPAIR_LIMIT, PAUSE, || {
            let found = target.call(&["get", "limiter"])?.text();
            ensure!(found == expected, "the counter is {found}, not {expected}");
            Ok(())
        })
    };
    source.call(&["select", "0"])?;
    source.call(&["set", "limiter", "5"])?;
    arrives(target, "5")?;
    tamper("del limiter")?;
    source.call(&["incr", "limiter"])?;
    arrives(target, "6")?;
    // The value is visible before the repair ends, and an interrupted repair restarts the comparison.
    // A later write arrives only after the repair.
    source.call(&["set", "limiter", "7"])?;
    arrives(target, "7")
}

/// Waits until the append-only files are complete, and closes them.
fn await_rewrite(source: &mut Connection) -> Result<()> {
    wait::retry(TIME_LIMIT, PAUSE, || {
        let info = source.call(&["info", "persistence"])?.text();
        ensure!(
            info.contains("aof_rewrite_in_progress:0") && info.contains("aof_rewrite_scheduled:0")
        );
        Ok(())
    })?;
    source
        .call(&["config", "set", "appendonly", "no"])
        .map(drop)
}

/// Compares two values, except for the times of consumers, which a server does not replicate.
fn agree(found: &Value, expected: &Value) -> bool {
    let (found, expected) = (found.leaves(), expected.leaves());
    let is_time =
        |at: usize| at > 0 && matches!(&*expected[at - 1].text(), "seen-time" | "active-time");
    found.len() == expected.len()
        && (0..found.len()).all(|at| found[at] == expected[at] || is_time(at))
}

impl Import {
    fn start(command: &mut Command, directory: &Path) -> Result<Self> {
        let lines = directory.join("progress");
        let process = Process::spawn(command.arg("--follow").stdout(File::create(&lines)?))?;
        Ok(Self { process, lines })
    }

    /// Waits until the latest line of progress passes `check`.
    fn until(&mut self, check: impl Fn(&Json) -> bool) -> Result<Json> {
        let found = wait::retry(TIME_LIMIT, PAUSE, || {
            if self.process.child.try_wait()?.is_some() {
                return Ok(None);
            }
            let line = serde_json::from_str(
                fs::read_to_string(&self.lines)?
                    .lines()
                    .last()
                    .unwrap_or_default(),
            )?;
            ensure!(check(&line), "the import stays at {line}");
            Ok(Some(line))
        })?;
        found.ok_or_else(|| anyhow::anyhow!("the import has ended early"))
    }
}
