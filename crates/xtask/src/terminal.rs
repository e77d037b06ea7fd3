//! A headless terminal emulator: runs a program on a pseudo-terminal and captures its screen.

use std::ffi::OsStr;
use std::io::{Read, Write};
use std::num::NonZeroU16;
use std::path::Path;
use std::process::Child;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use pty_process::Size;
use pty_process::blocking::{Command, Pty};
use vt100::{Parser, Screen};

/// The height of the terminal.
const ROWS: u16 = 50;
/// How long to wait for expected output.
const PATIENCE: Duration = Duration::from_secs(60);
/// How often the screen is polled.
const LOOK: Duration = Duration::from_millis(20);

/// A program running on a pseudo-terminal.
pub(crate) struct Terminal {
    pty: Arc<Pty>,
    parser: Arc<Mutex<Parser>>,
    child: Child,
}

impl Terminal {
    /// Starts a program on a terminal that is `columns` wide. `home` replaces the home directory,
    /// so that the user's settings do not apply.
    pub(crate) fn start(
        program: &Path,
        arguments: &[impl AsRef<OsStr>],
        columns: u16,
        home: &Path,
    ) -> Result<Self> {
        let (pty, pts) = pty_process::blocking::open()?;
        pty.resize(Size::new(ROWS, columns))?;
        let child = Command::new(program)
            .args(arguments)
            .env("TERM", "xterm-256color")
            .env("HOME", home)
            .env("XDG_STATE_HOME", home.join("state"))
            .env_remove("NO_COLOR")
            .spawn(pts)
            .context("the program does not start")?;
        let size = |number: u16| NonZeroU16::new(number).context("a terminal has columns");
        let parser = Arc::new(Mutex::new(Parser::new(size(ROWS)?, size(columns)?, 0)));
        let pty = Arc::new(pty);
        let (mut output, shown) = (Arc::clone(&pty), Arc::clone(&parser));
        thread::spawn(move || {
            let mut bytes = [0; 4096];
            // The read fails once the program has closed its side.
            while let Ok(len @ 1..) = (&*output).read(&mut bytes) {
                shown
                    .lock()
                    .expect("nobody panics with it")
                    .process(&bytes[..len]);
            }
            let _ = &mut output;
        });
        Ok(Self { pty, parser, child })
    }

    /// Sends keystrokes to the program.
    pub(crate) fn type_in(&self, keys: &str) -> Result<()> {
        Ok((&*self.pty).write_all(keys.as_bytes())?)
    }

    /// Waits until `text` appears on the screen.
    pub(crate) fn wait_for(&self, text: &str) -> Result<()> {
        let until = Instant::now() + PATIENCE;
        while !self.text().contains(text) {
            if Instant::now() > until {
                bail!("{text:?} was never shown, but\n{}", self.text());
            }
            thread::sleep(LOOK);
        }
        Ok(())
    }

    /// Waits for the program to exit, and returns whether it succeeded.
    pub(crate) fn wait(&mut self) -> Result<bool> {
        let status = self.child.wait()?;
        // Give the reader thread time to process the last output.
        thread::sleep(LOOK * 5);
        Ok(status.success())
    }

    /// Returns the text on the screen.
    pub(crate) fn text(&self) -> String {
        self.look(|screen| {
            let (_, columns) = screen.size();
            let rows = screen.rows(0, columns.get());
            let rows: Vec<_> = rows.map(|row| row.trim_end().to_owned()).collect();
            rows.join("\n").trim_end().to_owned()
        })
    }

    /// Whether the terminal is in its normal state: cursor visible, main screen, and bracketed
    /// paste off.
    pub(crate) fn is_clean(&self) -> bool {
        self.look(|screen| {
            !screen.hide_cursor() && !screen.alternate_screen() && !screen.bracketed_paste()
        })
    }

    fn look<T>(&self, at: impl FnOnce(&Screen) -> T) -> T {
        at(self.parser.lock().expect("nobody panics with it").screen())
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // The process may already have exited, so ignore errors.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
