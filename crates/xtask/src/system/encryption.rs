//! Encryption at rest for the tests that kill a server: the draw of a mode, and kills during key
//! rotations.
//!
//! The test follows the manual. It puts a new master key at the top of the key file, and removes
//! the previous key as soon as the server reports the new one. A rotation that was not durable
//! therefore makes the next start fail.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use ringwood_testkit::threads;
use serde_json::{Value, json};

use crate::http;
use crate::server::Server;

const NODE: &str = "/v1/cluster/nodes/self";
/// The longest time between the request for a rotation and the kill, in microseconds.
const KILL_WITHIN: u64 = 30_000;
/// The time limit for rewriting all files at the end of a test.
const REWRITE_TIMEOUT: Duration = Duration::from_secs(180);

/// The value of `--encryption`.
#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// The store is plain.
    Off,
    /// The store is encrypted from the start, and kills interrupt key rotations.
    On,
    /// The store is plain until the first kill, and is then encrypted in place.
    Convert,
}

/// The keys of one server.
pub(crate) struct Encryption {
    mode: Mode,
    key_file: PathBuf,
    /// The content of the key file.
    keys: String,
    /// Whether the server has been given the key file.
    is_on: bool,
    draw: Rng,
    master_rotations: u32,
    data_rotations: u32,
}

impl Encryption {
    /// Writes a key file into `directory`. Without `mode`, the seed chooses one.
    pub(crate) fn new(mode: Option<Mode>, seed: u64, directory: &Path) -> Result<Self> {
        let mut draw = Rng::with_seed(!seed);
        let drawn = [Mode::Off, Mode::On, Mode::Convert][draw.usize(..3)];
        let mode = mode.unwrap_or(drawn);
        let encryption = Self {
            mode,
            key_file: directory.join("master.key"),
            keys: new_key(&mut draw),
            is_on: mode == Mode::On,
            draw,
            master_rotations: 0,
            data_rotations: 0,
        };
        encryption.write_key_file(&encryption.keys)?;
        Ok(encryption)
    }

    pub(crate) fn mode(&self) -> Mode {
        self.mode
    }

    /// Returns the key file, if the store is encrypted.
    pub(crate) fn key_file(&self) -> Option<&Path> {
        self.is_on.then_some(&self.key_file)
    }

    /// Returns the setting that the server needs, if the store is encrypted.
    pub(crate) fn setting(&self) -> Option<String> {
        let file = self.key_file()?.display();
        Some(format!("encryption_key_file={file}"))
    }

    /// Kills and restarts the server. An encrypted one is rotating a key at that moment.
    pub(crate) fn crash(&mut self, server: &mut Server) -> Result<()> {
        if !self.is_on {
            self.is_on = self.mode == Mode::Convert;
            server.launch.add_settings(self.setting());
            return server.crash();
        }
        if self.draw.u64(..2) == 0 {
            self.data_rotations += 1;
            return self.kill_during("rotate-data-key", server);
        }
        self.master_rotations += 1;
        let before = state(server)?["master_key"].take();
        let key = new_key(&mut self.draw);
        self.keys = format!("{key}\n{}", self.keys);
        self.write_key_file(&self.keys)?;
        self.kill_during("rotate-master-key", server)?;
        if state(server)?["master_key"] == before {
            let node = http::ask(server.url(), NODE)?;
            ensure!(
                node["state"] == "disk_full",
                "the server kept its previous master key after a restart: {node}"
            );
            return Ok(());
        }
        self.keys = key;
        self.write_key_file(&self.keys)
    }

    /// Waits until an encrypted server has rewritten all its files with its current data key.
    pub(crate) fn wait_for_rewrite(&self, server: &Server) -> Result<()> {
        let began = Instant::now();
        if !self.is_on {
            return Ok(());
        }
        loop {
            let state = state(server)?;
            if state["rewrite"].is_null() {
                return Ok(());
            }
            ensure!(
                began.elapsed() < REWRITE_TIMEOUT,
                "the rewrite did not finish: {state}"
            );
            thread::sleep(Duration::from_millis(50));
        }
    }

    pub(crate) fn figures(&self) -> Value {
        json!({
            "mode": format!("{:?}", self.mode).to_lowercase(),
            "kills_in_master_key_rotations": self.master_rotations,
            "kills_in_data_key_rotations": self.data_rotations,
        })
    }

    fn kill_during(&mut self, rotation: &str, server: &mut Server) -> Result<()> {
        let url = format!("{}{NODE}/encryption/{rotation}", server.url());
        // Short delays are the most likely, so that kills also hit the write of the key ring.
        let within = KILL_WITHIN >> self.draw.u64(..6);
        let delay = Duration::from_micros(self.draw.u64(..within));
        let request = |_: &_| Ok(http::agent().post(&url).send_empty());
        let (response, ()) = threads::beside(request, || {
            thread::sleep(delay);
            server.kill()
        })?;
        // The kill may have prevented a response. An earlier rewrite or a full disk may refuse the
        // rotation.
        if let Ok(status) = response.map(|response| response.status().as_u16()) {
            ensure!(
                matches!(status, 200 | 409 | 507),
                "{rotation} returned {status}"
            );
        }
        server.restart()
    }

    /// Replaces the key file atomically, as Kubernetes does with a secret.
    fn write_key_file(&self, keys: &str) -> Result<()> {
        let next = self.key_file.with_extension("next");
        fs::write(&next, format!("{keys}\n"))?;
        fs::set_permissions(&next, fs::Permissions::from_mode(0o600))?;
        Ok(fs::rename(next, &self.key_file)?)
    }
}

fn new_key(draw: &mut Rng) -> String {
    let words = [(); 4].map(|()| format!("{:016x}", draw.u64(..)));
    words.concat()
}

fn state(server: &Server) -> Result<Value> {
    let mut node = http::ask(server.url(), NODE)?;
    let state = node.get_mut("encryption").map(Value::take);
    state.context("the server does not report its encryption")
}
