//! Runs the transcripts in `tests/transcripts` with the `ringwood` binary.
//! `docs/internals/transcripts.md` lists the requests.

use std::fs::{self, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Stdio;
use std::thread;

use anyhow::{Context, Result, bail};
use ringwood_testkit::ports;
use ringwood_testkit::transcript::{Adapter, Request, Variables, escape, escape_lines};
use tempfile::TempDir;

use crate::support::{Server, ringwood, spawn_piped};

ringwood_testkit::transcript_tests!(Shell::new;
    advice, bad_config, config, conflicts, csv, exit_codes, expiry, help, idempotency,
    #[ignore = "slow"] imports,
    journals, json_errors, json_input, json_layouts, json_parts, keys, offline, past, repl, settings, strong, tls,
    transfers, usage, volumes,
);

/// A temporary directory in which commands run, and the servers that they address.
struct Shell {
    /// The running servers. Commands address the last one.
    servers: Vec<Server>,
    /// A loopback address on which nothing listens.
    unused: String,
    /// The working directory and home directory, without symbolic links.
    directory: PathBuf,
    _temporary: TempDir,
}

impl Shell {
    fn new() -> Self {
        let temporary = tempfile::tempdir().unwrap();
        Self {
            servers: Vec::new(),
            unused: ports::free_address().unwrap().to_string(),
            directory: temporary.path().canonicalize().unwrap(),
            _temporary: temporary,
        }
    }

    /// Runs `[NAME=value ...] ringwood ARGUMENTS`. Shows its stdout, and then its exit code and
    /// stderr unless it succeeded silently.
    fn command(&self, request: &Request) -> Result<String> {
        let words = request.words();
        let assignments: Vec<_> = words
            .iter()
            .map_while(|word| word.split_once('='))
            .collect();
        let ["ringwood", arguments @ ..] = &words[assignments.len()..] else {
            bail!("unknown request");
        };
        let url = self
            .servers
            .last()
            .map_or(&self.unused, |server| &server.url);
        let mut command = ringwood(arguments);
        command
            .env("RINGWOOD_URL", url)
            .env("HOME", &self.directory);
        // These variables would change the colours and the line breaks of messages.
        for name in ["CLICOLOR_FORCE", "COLUMNS"] {
            command.env_remove(name);
        }
        command.envs(assignments).current_dir(&self.directory);
        let stdin = if request.input.is_empty() {
            Stdio::null()
        } else {
            Stdio::piped()
        };
        let mut child = spawn_piped(command.stdin(stdin));
        let output = thread::scope(|scope| {
            if let Some(mut pipe) = child.stdin.take() {
                // The write fails if the command exits without reading all of its input.
                scope.spawn(move || _ = pipe.write_all(&request.input));
            }
            child.wait_with_output()
        })?;
        let mut shown = show(request, &output.stdout)?;
        let code = output.status.code().context("a signal ended the command")?;
        if !output.stderr.is_empty() {
            shown += &format!("exit {code}: {}", escape(output.stderr.trim_ascii_end()));
        } else if code != 0 {
            shown += &format!("exit {code}");
        }
        Ok(shown)
    }

    /// Lists the files and the empty directories below `path`, one on each line.
    fn list(&self, path: &str) -> Result<String> {
        let root = self.directory.join(path);
        if !root.exists() {
            return Ok("absent\n".to_owned());
        }
        let mut lines = String::new();
        for entry in walkdir::WalkDir::new(&root)
            .min_depth(1)
            .sort_by_file_name()
        {
            let entry = entry?;
            if !entry.file_type().is_dir() || fs::read_dir(entry.path())?.next().is_none() {
                lines += &format!("{}\n", entry.path().strip_prefix(&root)?.display());
            }
        }
        Ok(lines)
    }
}

impl Adapter for Shell {
    fn run(&mut self, request: &Request, variables: &mut Variables) -> Result<String> {
        variables.set("dir", self.directory.to_str().unwrap());
        variables.set("unused", &self.unused);
        variables.set("version", env!("CARGO_PKG_VERSION"));
        variables.set("repository", concat!(env!("CARGO_MANIFEST_DIR"), "/../.."));
        match request.words()[..] {
            ["server", data, ref flags @ ..] => {
                let server = Server::start_with(&self.directory.join(data), flags);
                variables.set("url", &server.url);
                variables.set("port", server.url.rsplit(':').next().unwrap());
                self.servers.push(server);
            }
            ["kill"] => self.servers.pop().context("no server is running")?.kill(),
            ["file", path] => {
                let path = self.directory.join(path);
                fs::create_dir_all(path.parent().unwrap())?;
                fs::write(&path, &request.input)?;
                // Ringwood warns of a secret that other users can read.
                fs::set_permissions(path, Permissions::from_mode(0o600))?;
            }
            ["rm", path] => fs::remove_file(self.directory.join(path))?,
            ["mode", path] => {
                let mode = fs::metadata(self.directory.join(path))?
                    .permissions()
                    .mode();
                return Ok(format!("{:o}", mode & 0o777));
            }
            ["mkdir", path] => fs::create_dir_all(self.directory.join(path))?,
            ["cat", path] => return show(request, &fs::read(self.directory.join(path))?),
            ["ls", path] => return show(request, self.list(path)?.as_bytes()),
            _ => return self.command(request),
        }
        Ok(String::new())
    }
}

/// Shows `bytes` or their selected parts as complete lines.
fn show(request: &Request, bytes: &[u8]) -> Result<String> {
    Ok(match request.select(bytes, |_| None)? {
        Some(selected) if selected.is_empty() => selected,
        Some(selected) => selected + "\n",
        None => escape_lines(bytes),
    })
}
