//! Exit codes, and the errors that map to the usage code.

use std::io;
use std::path::Path;
use std::process::ExitCode;

/// The exit code of a command. Scripts rely on these numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The command succeeded.
    Done = 0,
    /// An error that has no code of its own, or a declined confirmation.
    Error = 1,
    /// The arguments, the input or the configuration are invalid.
    Usage = 2,
    /// The key or the namespace does not exist.
    NotFound = 3,
    /// A precondition failed: the target already exists or is protected.
    Precondition = 4,
    /// The server is unreachable or temporarily unable to serve the request.
    Unavailable = 5,
    /// The command succeeded in part and listed the failures.
    Partial = 6,
    /// The reader closed stdout early, as `head` does. Shells report the same code for a process
    /// killed by SIGPIPE.
    ClosedPipe = 141,
}

impl Outcome {
    /// All exit codes, in ascending order.
    pub const ALL: [Self; 8] = [
        Self::Done,
        Self::Error,
        Self::Usage,
        Self::NotFound,
        Self::Precondition,
        Self::Unavailable,
        Self::Partial,
        Self::ClosedPipe,
    ];

    /// Describes the code for the command reference and the manual page.
    pub fn meaning(self) -> &'static str {
        match self {
            Self::Done => "Success.",
            Self::Error => "Any other error, or a confirmation prompt that was declined.",
            Self::Usage => {
                "Invalid arguments, input or configuration, such as an unknown option, a missing file \
                 or a rejected token."
            }
            Self::NotFound => "The key or the namespace does not exist.",
            Self::Precondition => {
                "A precondition failed: for example, the target already exists or is protected."
            }
            Self::Unavailable => "The server is unreachable or cannot serve the request right now.",
            Self::Partial => "Partial success. The command lists the items that failed.",
            Self::ClosedPipe => {
                "The reader closed stdout early, as `head` does. Nothing is printed. Shells report \
                 the same code after SIGPIPE."
            }
        }
    }

    /// Converts the exit code of a `ringwood` child process.
    pub fn of_code(code: i32) -> Self {
        let found = Self::ALL
            .into_iter()
            .find(|outcome| *outcome as i32 == code);
        found.unwrap_or(Self::Error)
    }
}

impl From<Outcome> for ExitCode {
    fn from(outcome: Outcome) -> Self {
        Self::from(outcome as u8)
    }
}

/// An invalid use of a command that clap cannot detect from the arguments alone.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct UsageError {
    message: String,
    help: Option<String>,
}

impl UsageError {
    /// Creates an error without a help text.
    pub fn new(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            help: None,
        }
    }

    /// Adds a suggested next action.
    pub fn with_help(self, help: impl Into<String>) -> Self {
        Self {
            help: Some(help.into()),
            ..self
        }
    }

    /// Returns the suggested next action.
    pub fn help(&self) -> Option<&str> {
        self.help.as_deref()
    }
}

/// A context that replaces the text and the help of an error. The error keeps its codes.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Restated {
    /// The text that replaces the error's own.
    pub message: String,
    /// The next action for the user.
    pub help: String,
}

/// Wraps an error from reading a path that the user gave. A missing path, or one of the wrong type,
/// is a usage error.
pub fn unreadable(path: &Path, error: io::Error) -> anyhow::Error {
    let message = format!("cannot read {}", path.display());
    match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::IsADirectory | io::ErrorKind::NotADirectory => {
            UsageError::new(format!("{message}: {error}")).into()
        }
        _ => anyhow::Error::from(error).context(message),
    }
}

/// Returns whether the error was caused by a closed output pipe.
pub fn is_closed_pipe(error: &anyhow::Error) -> bool {
    let io = error
        .chain()
        .find_map(|cause| cause.downcast_ref::<io::Error>());
    io.is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}
