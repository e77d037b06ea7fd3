//! Runs commands on terminals of 80 and 120 columns and saves the screens as text in
//! `docs/screens`.
//!
//! Review the screens after changing the output of a command. The task also checks that each
//! command restores the terminal and that no line is wrapped by the terminal's edge.

use std::fs;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::server::Server;
use crate::terminal::Terminal;
use crate::{binary, load};

/// The terminal widths.
const COLUMNS: [u16; 2] = [80, 120];
/// Number of files to import.
const FILES: usize = 2000;
/// Bytes loaded into the server before its busy status is captured.
const BYTES: u64 = 20_000_000;

/// Options of `cargo xtask screens`.
#[derive(clap::Args, Debug)]
pub(crate) struct Arguments {
    /// The profile to build the binary with.
    #[arg(long, default_value = "dev")]
    profile: String,
    /// Use this `ringwood` binary instead of building one.
    #[arg(long)]
    binary: Option<PathBuf>,
}

/// Runs the commands and writes their screens.
pub(crate) fn run(root: &Path, arguments: &Arguments) -> Result<()> {
    let binary = binary::given_or_built(root, arguments.binary.as_deref(), &arguments.profile)?;
    let screens = root.join("docs/screens");
    fs::create_dir_all(&screens)?;
    for columns in COLUMNS {
        let directory = tempfile::tempdir()?;
        let server = Server::start(&binary, directory.path())?;
        let stage = Stage {
            binary: &binary,
            directory: directory.path(),
            server: &server,
            columns,
        };
        for (name, shown) in [
            ("status-empty", stage.status()?),
            ("import", stage.import()?),
            ("repl", stage.repl()?),
            ("bench", stage.bench()?),
            ("status", stage.busy_status()?),
        ] {
            let path = screens.join(format!("{name}-{columns}.txt"));
            fs::write(&path, stage.without_paths(&shown) + "\n")?;
            println!("{}", path.display());
        }
    }
    Ok(())
}

/// Waits for a command, which must succeed and restore the terminal.
fn finish(terminal: &mut Terminal, arguments: &[&str]) -> Result<()> {
    ensure!(
        terminal.wait()?,
        "{arguments:?} failed\n{}",
        terminal.text()
    );
    ensure!(
        terminal.is_clean(),
        "{arguments:?} did not restore the terminal"
    );
    Ok(())
}

/// The server, directory and terminal width of one capture.
struct Stage<'a> {
    binary: &'a Path,
    directory: &'a Path,
    server: &'a Server,
    columns: u16,
}

impl Stage<'_> {
    fn start(&self, arguments: &[&str]) -> Result<Terminal> {
        let all = [&["--url", self.server.url()], arguments].concat();
        Terminal::start(self.binary, &all, self.columns, self.directory)
    }

    /// Runs a command to completion and returns its screen.
    fn capture(&self, arguments: &[&str]) -> Result<String> {
        let mut terminal = self.start(arguments)?;
        finish(&mut terminal, arguments)?;
        Ok(titled(arguments, &terminal.text()))
    }

    /// Captures a command twice: `after` it has printed `text`, and when it has finished.
    fn capture_twice(&self, arguments: &[&str], text: &str, after: Duration) -> Result<String> {
        let mut terminal = self.start(arguments)?;
        terminal.wait_for(text)?;
        thread::sleep(after);
        let passing = terminal.text();
        finish(&mut terminal, arguments)?;
        let end = terminal.text();
        Ok(format!(
            "{}\n\n(when finished:)\n\n{end}",
            titled(arguments, &passing)
        ))
    }

    fn status(&self) -> Result<String> {
        self.capture(&["status"])
    }

    fn import(&self) -> Result<String> {
        let tree = self.directory.join("photos");
        for number in 0..FILES {
            let file = tree
                .join(format!("{}", 2020 + number % 7))
                .join(format!("{number:04}.jpg"));
            fs::create_dir_all(file.parent().unwrap_or(&tree))?;
            fs::write(file, vec![b'x'; 20_000])?;
        }
        let tree = tree.to_string_lossy();
        let arguments = ["import", "tree", &tree, "--prefix", "photos/"];
        self.capture_twice(&arguments, " files, ", Duration::from_millis(300))
            .or_else(|_| self.capture(&arguments))
    }

    fn repl(&self) -> Result<String> {
        let mut terminal = self.start(&["repl"])?;
        for (keys, shown) in [
            ("", "ringwood>"),
            ("help\r", "help COMMAND"),
            ("put greeting 'hello world'\r", "hello world'"),
            ("get gr\t", "get greeting"),
            ("\r", "\nhello world"),
            ("scan photos/20\t\t", "photos/2026/"),
            ("6/ --limit 2 --keys-only\r", "photos/2026/0013"),
            ("get nothing\r", "KEY_NOT_FOUND"),
            ("get 'half\r", "is not closed"),
            ("namespace create pets\r", "pets\n"),
            ("use pe\t", "use pets"),
            ("\r", "ringwood pets>"),
        ] {
            terminal.type_in(keys)?;
            terminal.wait_for(shown)?;
            thread::sleep(Duration::from_millis(200));
        }
        // Ctrl-C clears the line, Ctrl-D leaves.
        terminal.type_in("put never \x03")?;
        thread::sleep(Duration::from_millis(200));
        let shown = terminal.text();
        terminal.type_in("\x04")?;
        ensure!(terminal.wait()?, "the prompt failed\n{}", terminal.text());
        ensure!(
            terminal.is_clean(),
            "the prompt did not restore the terminal"
        );
        Ok(titled(&["repl"], &shown))
    }

    fn bench(&self) -> Result<String> {
        let arguments = ["bench", "a", "--records", "5000", "--duration", "4s"];
        self.capture_twice(&arguments, "measuring", Duration::from_secs(2))
    }

    /// Captures `status` and `status --watch` under a write load.
    fn busy_status(&self) -> Result<String> {
        load::fill(self.binary, self.server.url(), BYTES, load::VALUE_LEN)?;
        let mut writer = load::keep_writing(self.binary, self.server.url(), BYTES)?;
        thread::sleep(Duration::from_secs(2));
        let shown = self.status_and_watch();
        writer.kill()?;
        writer.wait()?;
        shown
    }

    fn status_and_watch(&self) -> Result<String> {
        let once = self.capture(&["status"])?;
        let arguments = ["status", "--watch", "--every", "1s"];
        let mut terminal = self.start(&arguments)?;
        terminal.wait_for("over the last")?;
        let watched = titled(&arguments, &terminal.text());
        terminal.type_in("\x03")?;
        ensure!(terminal.wait()?, "status ended with an error");
        ensure!(terminal.is_clean(), "status did not restore the terminal");
        ensure!(
            terminal.text().starts_with("ready since"),
            "{}",
            terminal.text()
        );
        Ok(format!("{once}\n\n{watched}"))
    }

    /// Replaces temporary paths with stable ones.
    fn without_paths(&self, text: &str) -> String {
        let place = self.directory.to_string_lossy();
        text.replace(&format!("{place}/data"), "/var/lib/ringwood")
            .replace(&format!("{place}/state"), "~/.local/state")
            .replace(&*place, "~")
    }
}

fn titled(arguments: &[&str], shown: &str) -> String {
    format!("$ ringwood {}\n\n{shown}", arguments.join(" "))
}
