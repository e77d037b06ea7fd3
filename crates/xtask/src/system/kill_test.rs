//! The kill test: imports a real directory tree while the server is killed repeatedly.
//!
//! Every acknowledged file must read back. Half of the files are then deleted under the same kills,
//! and none of them may reappear.
//!
//! The test runs the real binary and verifies it with an independent HTTP client and hashes, so a
//! bug in the binary cannot hide itself. The work is divided into equal parts with one kill at a
//! random point in each, so that the kills interrupt work in progress. If the store is
//! encrypted, each kill also interrupts a key rotation.

mod check;
mod files;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use fastrand::Rng;
use ringwood_testkit::generator::{self, Pace};
use ringwood_testkit::threads;
use serde_json::{Value, json};

use check::CLIENTS;
use files::PREFIX;

pub(crate) use check::Reader;
pub(crate) use files::Files;

use super::encryption::{Encryption, Mode};
use crate::binary;
use crate::server::Server;

/// How often progress is polled.
pub(crate) const POLL: Duration = Duration::from_millis(2);
/// The test fails after this long without progress.
const STALLED: Duration = Duration::from_secs(180);

/// Options of `cargo xtask kill-test`.
#[derive(clap::Args, Debug)]
pub(crate) struct Arguments {
    /// Take files from this directory instead of the Rust toolchain and cargo's registry.
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Number of files to import.
    #[arg(long, default_value_t = 300)]
    files: usize,
    /// Number of server kills during the import, and again during the deletes.
    #[arg(long, default_value_t = 5)]
    kills: usize,
    /// Number of times to kill the importing client, which resumes from its journal.
    #[arg(long, default_value_t = 2)]
    client_kills: usize,
    /// Seed for the kill points and the choice of files to delete.
    #[arg(long)]
    seed: Option<u64>,
    /// Encryption at rest. By default, the seed chooses a mode.
    #[arg(long, value_enum)]
    encryption: Option<Mode>,
    #[command(flatten)]
    binary: binary::Choice,
    /// Work in this empty directory and keep it, instead of using a temporary one.
    #[arg(long)]
    work_dir: Option<PathBuf>,
}

/// The state of one run.
struct Run<'a> {
    arguments: &'a Arguments,
    binary: PathBuf,
    directory: PathBuf,
    files: Files,
    server: Server,
    encryption: Encryption,
    draw: Rng,
}

/// Runs the test, and prints its figures as JSON.
pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    let binary = arguments.binary.path(root)?;
    let temporary = tempfile::tempdir()?;
    let directory = arguments
        .work_dir
        .clone()
        .unwrap_or_else(|| temporary.path().to_owned());
    fs::create_dir_all(&directory)?;
    let seed = arguments
        .seed
        .unwrap_or_else(|| u64::from(std::process::id()));
    let encryption = Encryption::new(arguments.encryption, seed, &directory)?;
    eprintln!(
        "kill test: seed {seed}, encryption {:?}, in {}",
        encryption.mode(),
        directory.display()
    );
    let files = Files::gather(
        arguments.dir.as_deref(),
        arguments.files,
        &directory.join("files"),
    )?;
    eprintln!("kill test: {} files, {} bytes", files.len(), files.bytes());
    let server = Server::start_with(&binary, &directory, encryption.setting().as_slice())?;
    let mut run = Run {
        arguments,
        binary,
        directory,
        files,
        server,
        encryption,
        draw: Rng::with_seed(seed),
    };
    let figures = run.all(seed)?;
    println!("{figures:#}");
    Ok(())
}

impl Run<'_> {
    fn all(&mut self, seed: u64) -> Result<Value> {
        let started = Instant::now();
        let (imports, summary) = self.import()?;
        let import_seconds = started.elapsed().as_secs_f64();
        let everything = self.files.by_key();
        let mut checked = Reader::new(self.server.url()).check(&everything, &[])?;

        let (gone, kept) = self.files.halve(&mut self.draw);
        let started = Instant::now();
        self.delete(&gone)?;
        let delete_seconds = started.elapsed().as_secs_f64();
        checked += Reader::new(self.server.url()).check(&kept, &gone)?;

        // Check again after a restart, when all data must come from the disk.
        self.encryption.crash(&mut self.server)?;
        self.encryption.wait_for_rewrite(&self.server)?;
        checked += Reader::new(self.server.url()).check(&kept, &gone)?;
        self.server.stop()?;
        self.verify()?;
        Ok(json!({
            "seed": seed,
            "encryption": self.encryption.figures(),
            "files": self.files.len(),
            "bytes": self.files.bytes(),
            "server_kills": self.server.kills(),
            "client_runs": imports,
            "last_import": summary,
            "import_seconds": import_seconds,
            "delete_seconds": delete_seconds,
            "deleted": gone.len(),
            "slowest_start_ms": u64::try_from(self.server.slowest_start().as_millis())?,
            "keys_checked": checked,
        }))
    }

    /// Imports all files. Returns the number of client runs and the summary of the last one.
    fn import(&mut self) -> Result<(usize, Value)> {
        let mut server_kills = self.moments(self.arguments.kills);
        let mut client_kills = self.moments(self.arguments.client_kills);
        let mut importing = self.start_import()?;
        let mut runs = 1;
        let mut watch = Watch::new();
        loop {
            if importing.is_done()? {
                (server_kills.iter()).try_for_each(|_| self.encryption.crash(&mut self.server))?;
                return Ok((runs, importing.summary()?));
            }
            let acknowledged = importing.acknowledged();
            watch.see(acknowledged)?;
            if server_kills.last().is_some_and(|&at| acknowledged >= at) {
                server_kills.pop();
                thread::sleep(Duration::from_micros(self.draw.u64(..20_000)));
                self.encryption.crash(&mut self.server)?;
            }
            if client_kills.last().is_some_and(|&at| acknowledged >= at) {
                client_kills.pop();
                importing.kill()?;
                importing = self.start_import()?;
                runs += 1;
            }
            thread::sleep(POLL);
        }
    }

    fn start_import(&self) -> Result<Importing> {
        Importing::start(
            &self.binary,
            self.server.url(),
            &self.files,
            &self.directory,
        )
    }

    /// Deletes `keys` with several clients, which retry until each delete is acknowledged.
    fn delete(&mut self, keys: &[String]) -> Result<()> {
        let mut kills = self.moments_of(self.arguments.kills, keys.len());
        let acknowledged = AtomicU64::new(0);
        let readers = Vec::from_iter((0..CLIENTS).map(|_| Reader::new(self.server.url())));
        let delete = |reader: &mut Reader, at: u64| {
            let key = &keys[usize::try_from(at)?];
            let began = Instant::now();
            while !reader.delete(key) && began.elapsed() < STALLED {
                thread::sleep(Duration::from_millis(20));
            }
            acknowledged.fetch_add(1, Ordering::Relaxed);
            Ok(())
        };
        let (server, encryption, draw) = (&mut self.server, &mut self.encryption, &mut self.draw);
        let crash = || {
            let mut watch = Watch::new();
            loop {
                let done = acknowledged.load(Ordering::Relaxed);
                watch.see(done)?;
                if kills.last().is_some_and(|&at| done >= at) {
                    kills.pop();
                    thread::sleep(Duration::from_micros(draw.u64(..20_000)));
                    encryption.crash(server)?;
                }
                if done == keys.len() as u64 {
                    return kills.iter().try_for_each(|_| encryption.crash(server));
                }
                thread::sleep(POLL);
            }
        };
        let pace = Pace::Count(keys.len() as u64);
        threads::beside(|_| generator::run(readers, pace, delete), crash).map(drop)
    }

    fn verify(&self) -> Result<()> {
        let key_file = self.encryption.key_file();
        let verified = Command::new(&self.binary)
            .envs(key_file.map(|file| ("RINGWOOD_ENCRYPTION_KEY_FILE", file)))
            .args(["--output", "json", "verify"])
            .arg(self.server.data_dir())
            .output()?;
        let told = String::from_utf8_lossy(&verified.stdout);
        ensure!(
            verified.status.success(),
            "verify is not clean: {told}{}",
            String::from_utf8_lossy(&verified.stderr)
        );
        Ok(())
    }

    /// Draws `count` kill points, as numbers of acknowledged files, in descending order.
    fn moments(&mut self, count: usize) -> Vec<u64> {
        self.moments_of(count, self.files.len())
    }

    fn moments_of(&mut self, count: usize, all: usize) -> Vec<u64> {
        // Avoid the last tenth, where a kill might arrive after the work has finished.
        let part = (all as u64 * 9 / 10) / (count as u64).max(1);
        let moment = |at: u64| at * part + self.draw.u64(..part.max(1));
        let mut moments: Vec<_> = (0..count as u64).map(moment).collect();
        moments.reverse();
        moments
    }
}

/// A running `ringwood import`. A later run resumes from the same journal.
pub(crate) struct Importing {
    client: Child,
    journal: PathBuf,
}

impl Importing {
    /// Starts importing all files to the servers in `urls`, with the journal and the log in
    /// `directory`.
    pub(crate) fn start(
        binary: &Path,
        urls: &str,
        files: &Files,
        directory: &Path,
    ) -> Result<Self> {
        let journal = directory.join("import.journal");
        let log = fs::File::options()
            .create(true)
            .append(true)
            .open(directory.join("import.log"))?;
        let client = Command::new(binary)
            .args(["--output", "json", "--url", urls, "import", "tree"])
            .arg(files.directory())
            .args(["--prefix", PREFIX, "--give-up-after", "120s", "--journal"])
            .arg(&journal)
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()?;
        Ok(Self { client, journal })
    }

    /// Returns the number of acknowledged files: the lines of the journal after its header.
    pub(crate) fn acknowledged(&self) -> u64 {
        let text = fs::read(&self.journal).unwrap_or_default();
        (text.split(|&byte| byte == b'\n').count() as u64).saturating_sub(2)
    }

    pub(crate) fn is_done(&mut self) -> Result<bool> {
        let Some(status) = self.client.try_wait()? else {
            return Ok(false);
        };
        ensure!(
            status.success(),
            "the import failed ({status}); see import.log"
        );
        Ok(true)
    }

    /// Waits for the import and returns its JSON summary.
    fn summary(self) -> Result<Value> {
        let output = self.client.wait_with_output()?;
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    fn kill(&mut self) -> Result<()> {
        self.client.kill()?;
        self.client.wait()?;
        Ok(())
    }
}

/// Detects a lack of progress.
pub(crate) struct Watch {
    seen: u64,
    since: Instant,
}

impl Watch {
    pub(crate) fn new() -> Self {
        Self {
            seen: 0,
            since: Instant::now(),
        }
    }

    pub(crate) fn see(&mut self, progress: u64) -> Result<()> {
        if progress != self.seen {
            (self.seen, self.since) = (progress, Instant::now());
        }
        ensure!(
            self.since.elapsed() < STALLED,
            "nothing went forward for {STALLED:?}"
        );
        Ok(())
    }
}
