//! Helpers that run the `ringwood` binary as a client, as a server, or on a pseudo-terminal.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use ringwood_env::{Clock, SystemClock, UnixMillis};
use ringwood_testkit::Launch;
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use serde_json::Value;

const HANG_WARNING: Duration = Duration::from_secs(60);
const CLOCK_OFFSET_FILE: &str = "clock-offset";
const CLOCK_OFFSET_VARIABLE: &str = "FAULTY_CLOCK_OFFSET_MS";

/// Returns the program under test. `RINGWOOD_TEST_BINARY` selects another build, such as one before a fix.
pub(crate) fn binary() -> PathBuf {
    let other = std::env::var_os("RINGWOOD_TEST_BINARY");
    other.map_or_else(|| env!("CARGO_BIN_EXE_ringwood").into(), PathBuf::from)
}

/// Writes a script to `directory` that runs the shell commands `prelude`, and then becomes [`binary`].
pub(crate) fn wrap_binary(directory: &Path, prelude: &str) -> PathBuf {
    let script = directory.join("ringwood");
    let text = format!(
        "#!/bin/sh\n{prelude}\nexec '{}' \"$@\"\n",
        binary().display()
    );
    // A child writes it, because a descriptor that another test's child inherits would keep it from starting.
    let mut write = Command::new("sh");
    write.args(["-c", r#"printf %s "$1" > "$0" && chmod +x "$0""#]);
    run(write.arg(&script).arg(text)).assert_ok();
    script
}

/// Builds a `ringwood` command without the `RINGWOOD_*` and `OTEL_*` variables of this process.
pub(crate) fn ringwood(arguments: &[&str]) -> Command {
    let mut command = without_settings(binary());
    command.args(arguments);
    command
}

/// Returns a command for `program` that does not inherit the user's settings for Ringwood.
pub(crate) fn without_settings(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os().filter(|(name, _)| is_setting(name)) {
        command.env_remove(name);
    }
    command
}

/// Describes `ringwood dev` with its defaults, and the environment of [`ringwood`].
pub(crate) fn dev(data_dir: &Path) -> Launch {
    let mut launch = Launch::dev(&binary(), data_dir).unwrap();
    launch.environment.retain(|name, _| !is_setting(name));
    launch
}

/// Like [`dev`], with little memory and further flags. This is the node of most tests.
pub(crate) fn small_dev(data_dir: &Path, flags: &[&str]) -> Launch {
    let mut launch = dev(data_dir);
    launch.add_flags(&["--memory-budget", "64MiB"]);
    launch.add_settings(["storage.log_segment_len=4MiB"]);
    launch.add_flags(flags);
    apply_clock(&mut launch);
    launch
}

/// Like [`small_dev`], for `ringwood serve` with its data and its log in `directory`.
pub(crate) fn serve(directory: &Path, flags: &[&str]) -> Launch {
    let mut launch = Launch::serve(&binary(), directory).unwrap();
    launch.environment.retain(|name, _| !is_setting(name));
    launch.add_flags(&["--memory-budget", "64MiB"]);
    launch.add_flags(flags);
    launch
}

fn is_setting(name: &OsStr) -> bool {
    let name = name.to_string_lossy();
    name.starts_with("RINGWOOD_") || name.starts_with("OTEL_")
}

/// The exit code and output of a finished command.
#[derive(Debug)]
pub(crate) struct Ran {
    pub(crate) code: i32,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl From<Output> for Ran {
    fn from(output: Output) -> Self {
        Self {
            code: output.status.code().expect("not ended by a signal"),
            out: String::from_utf8_lossy(&output.stdout).into_owned(),
            err: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }
}

impl Ran {
    /// Asserts that the command succeeded.
    #[track_caller]
    pub(crate) fn assert_ok(self) -> Self {
        assert_eq!(self.code, 0, "{self:?}");
        self
    }

    /// Asserts the exit code, and that stderr contains `message`.
    #[track_caller]
    pub(crate) fn assert_exit(&self, code: i32, message: &str) {
        assert_eq!(self.code, code, "{self:?}");
        self.assert_stderr(message);
    }

    /// Asserts that stdout contains `text`.
    #[track_caller]
    pub(crate) fn assert_stdout(&self, text: &str) {
        assert!(self.out.contains(text), "no {text:?} in {self:?}");
    }

    /// Asserts that stderr contains `message`.
    #[track_caller]
    pub(crate) fn assert_stderr(&self, message: &str) {
        assert!(self.err.contains(message), "no {message:?} in {self:?}");
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.out).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}

/// Runs a command without input. If it hangs, the output of the test names it.
pub(crate) fn run(command: &mut Command) -> Ran {
    let description = format!("{command:?}");
    let (finish, finished) = mpsc::channel::<()>();
    thread::scope(|scope| {
        scope.spawn(move || {
            if finished.recv_timeout(HANG_WARNING) == Err(RecvTimeoutError::Timeout) {
                eprintln!("still running after {HANG_WARNING:?}: {description}");
            }
        });
        let _finish = finish;
        command.stdin(Stdio::null()).output().unwrap().into()
    })
}

/// Starts a command with pipes for its stdout and stderr.
pub(crate) fn spawn_piped(command: &mut Command) -> Child {
    let command = command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().unwrap()
}

/// Runs a client command that must succeed. Spaces separate its arguments.
#[track_caller]
pub(crate) fn must(node: &Server, words: &str) -> Ran {
    let ran = node.run(&words.split(' ').collect::<Vec<_>>());
    assert_eq!(ran.code, 0, "{words}: {ran:?}");
    ran
}

/// The master side of a pseudo-terminal.
pub(crate) struct Terminal(OwnedFd);

impl Terminal {
    pub(crate) fn open() -> Self {
        // Without CLOEXEC, processes started by other tests would keep this terminal open.
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY;
        #[cfg(target_os = "linux")]
        let flags = flags | OpenptFlags::CLOEXEC;
        let screen = openpt(flags).unwrap();
        #[cfg(not(target_os = "linux"))]
        rustix::io::fcntl_setfd(&screen, rustix::io::FdFlags::CLOEXEC).unwrap();
        grantpt(&screen).unwrap();
        unlockpt(&screen).unwrap();
        Self(screen)
    }

    /// Starts a command on this terminal.
    pub(crate) fn spawn(&self, mut command: Command) -> Child {
        let name = ptsname(&self.0, Vec::new()).unwrap();
        let terminal = File::options()
            .read(true)
            .write(true)
            .open(name.to_str().unwrap())
            .unwrap();
        command
            .stdin(terminal.try_clone().unwrap())
            .stdout(terminal.try_clone().unwrap())
            .stderr(terminal)
            .spawn()
            .unwrap() // Dropping `command` closes this process's copies of the slave side.
    }
}

impl From<Terminal> for File {
    fn from(terminal: Terminal) -> Self {
        Self::from(terminal.0)
    }
}

/// Runs a command on a terminal with the input `typed`. Returns its exit code and output.
pub(crate) fn at_terminal(command: Command, typed: &str) -> (i32, String) {
    let terminal = Terminal::open();
    let mut child = terminal.spawn(command);
    let mut screen = File::from(terminal);
    screen.write_all(typed.as_bytes()).unwrap();
    let mut shown = Vec::new();
    // The read fails once the command has closed the terminal.
    let _ = screen.read_to_end(&mut shown);
    let code = child.wait().unwrap().code().unwrap();
    (code, String::from_utf8_lossy(&shown).into_owned())
}

/// A node of the test kit whose methods panic on failure. It is killed on drop.
pub(crate) struct Server {
    node: ringwood_testkit::Server,
    pub(crate) url: String,
}

impl Server {
    /// Starts a server on the subdirectory `data` of a new temporary directory.
    pub(crate) fn temporary() -> (tempfile::TempDir, Self) {
        let directory = tempfile::tempdir().unwrap();
        let server = Self::start(&directory.path().join("data"));
        (directory, server)
    }

    pub(crate) fn start(data_dir: &Path) -> Self {
        Self::start_with(data_dir, &[])
    }

    pub(crate) fn start_with(data_dir: &Path, arguments: &[&str]) -> Self {
        Self::launch(small_dev(data_dir, arguments))
    }

    /// Starts a server without waiting for it to become ready.
    pub(crate) fn begin_at(data_dir: &Path, listen: &str, arguments: &[&str]) -> Self {
        let mut launch = small_dev(data_dir, arguments);
        launch.listen = listen.to_owned();
        Self::spawn(launch)
    }

    pub(crate) fn launch(launch: Launch) -> Self {
        let mut server = Self::spawn(launch);
        server.wait_until_ready();
        server
    }

    /// Like [`Self::launch`], without waiting.
    pub(crate) fn spawn(launch: Launch) -> Self {
        let node = ringwood_testkit::Server::spawn(launch).unwrap();
        let url = node.url().to_owned();
        Self { node, url }
    }

    pub(crate) fn wait_until_ready(&mut self) {
        self.node.wait_until_ready().unwrap();
        self.url = self.node.url().to_owned();
    }

    /// Stops the process with SIGSTOP. Its kernel still accepts connections.
    pub(crate) fn freeze(&self) {
        self.node.signal("STOP").unwrap();
        // The other threads keep serving until the thread that receives the signal gets a core.
        let process = WaitId::Pid(Pid::from_child(&self.node.process.child));
        let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        waitid(process, options).unwrap();
    }

    /// Continues the process after [`Self::freeze`].
    pub(crate) fn resume(&self) {
        self.node.signal("CONT").unwrap();
    }

    /// Kills the server with SIGKILL, unless it has exited.
    pub(crate) fn kill(&mut self) {
        self.node.process.kill().unwrap();
    }

    /// Returns the output of a killed server that was started with [`Self::spawn`].
    pub(crate) fn stdout(&mut self) -> String {
        std::io::read_to_string(self.node.process.child.stdout.take().unwrap()).unwrap()
    }

    /// Restarts the server on the same address and waits until it is ready.
    pub(crate) fn restart(&mut self) {
        self.begin_restart();
        self.wait_until_ready();
    }

    /// Like [`Self::restart`], without waiting.
    pub(crate) fn begin_restart(&mut self) {
        apply_clock(&mut self.node.launch);
        self.node.respawn().unwrap();
    }

    #[cfg(target_os = "linux")]
    pub(crate) fn pid(&self) -> u32 {
        self.node.pid()
    }

    /// Returns the server's stderr since its last start.
    pub(crate) fn log(&self) -> String {
        self.node.log().unwrap()
    }

    /// Stops the server with SIGTERM and returns its exit code.
    pub(crate) fn stop(mut self) -> Option<i32> {
        self.node.process.stop().unwrap().code()
    }

    /// Builds a client command that addresses this server.
    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = ringwood(arguments);
        command.env("RINGWOOD_URL", &self.url);
        command
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> Ran {
        run(&mut self.command(arguments))
    }

    pub(crate) fn run_with(&self, arguments: &[&str], stdin: &[u8]) -> Ran {
        let mut child = spawn_piped(self.command(arguments).stdin(Stdio::piped()));
        let mut pipe = child.stdin.take().unwrap();
        thread::scope(|scope| {
            // The write fails if the command exits without reading all of its input.
            scope.spawn(move || _ = pipe.write_all(stdin));
            child.wait_with_output().unwrap().into()
        })
    }
}

impl Drop for Server {
    /// Shows the log of a failed test's server, which is deleted with the temporary directory.
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("{}", self.node.log_tail());
        }
    }
}

/// Sets the clock of the servers that later start on a subdirectory of `directory`. They share one
/// offset from the system clock, which also applies after a restart.
pub(crate) fn set_clock(directory: &Path, now: UnixMillis) {
    let offset = now.cast_signed() - SystemClock.wall().cast_signed();
    fs::write(directory.join(CLOCK_OFFSET_FILE), offset.to_string()).unwrap();
}

/// Gives `command` the clock that [`set_clock`] has set for `data_dir`, if there is one.
pub(crate) fn use_clock_of(data_dir: &Path, command: &mut Command) {
    command.envs(clock_offset(data_dir).map(|offset| (CLOCK_OFFSET_VARIABLE, offset)));
}

fn apply_clock(launch: &mut Launch) {
    if let Some(offset) = clock_offset(&launch.data_dir) {
        launch.set_variable(CLOCK_OFFSET_VARIABLE, offset);
    }
}

fn clock_offset(data_dir: &Path) -> Option<String> {
    fs::read_to_string(data_dir.with_file_name(CLOCK_OFFSET_FILE)).ok()
}

pub(crate) fn flip(path: &Path, offset: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[offset] ^= 0x10;
    fs::write(path, bytes).unwrap();
}

/// Corrupts two bytes of a WAL record, which is more than its checksum can correct.
pub(crate) fn spoil(path: &Path, offset: usize) {
    flip(path, offset);
    flip(path, offset + 1);
}

/// Returns the file that contains `value`, and the value's offset.
pub(crate) fn place_in_log(data: &Path, value: &str) -> (PathBuf, usize) {
    for entry in fs::read_dir(data).unwrap() {
        let path = entry.unwrap().path();
        let bytes = fs::read(&path).unwrap();
        let place = bytes
            .windows(value.len())
            .position(|part| part == value.as_bytes());
        if let Some(place) = place {
            return (path, place);
        }
    }
    panic!("no file holds {value}");
}

/// Polls until `poll` returns a value, for about ten seconds at most.
pub(crate) fn wait_for<T>(mut poll: impl FnMut() -> Option<T>) -> T {
    for _ in 0..1000 {
        if let Some(found) = poll() {
            return found;
        }
        thread::sleep(Duration::from_millis(10));
    }
    panic!("timed out waiting for a condition")
}
