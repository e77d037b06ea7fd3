//! Signal handling (SIGINT, SIGTERM, SIGHUP) for commands that must clean up before they exit.

use std::future::Future;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::signal::unix::{SignalKind, signal};

/// Returns a future that completes on SIGINT or SIGTERM.
///
/// The handlers are installed before this function returns, so these signals cannot kill the
/// process afterwards.
///
/// # Errors
/// If a handler cannot be installed.
pub(crate) fn stop_signal() -> Result<impl Future<Output = ()>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}

/// Like [`stop_signal`], but also completes on SIGHUP, for commands that end with their terminal.
/// SIGHUP stays ignored if the parent ignored it, as `nohup` does.
///
/// # Errors
/// If a handler cannot be installed.
pub(crate) fn shutdown_signal() -> Result<impl Future<Output = ()>> {
    let stop = stop_signal()?;
    let mut hangup = match ignores_hangups() {
        true => None,
        false => Some(signal(SignalKind::hangup())?),
    };
    Ok(async move {
        let hung_up = async {
            match &mut hangup {
                Some(hangup) => hangup.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = hung_up => {}
            () = stop => {}
        }
    })
}

/// Returns whether SIGHUP is ignored. Returns `true` if `/proc` is unavailable, so that the
/// inherited disposition stays in place.
fn ignores_hangups() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    ignored.is_none_or(|mask| mask & 1 != 0)
}

/// Makes this process survive Ctrl-C. Its child processes still terminate on it.
///
/// # Errors
/// If the handler cannot be installed.
pub(crate) fn survive_ctrl_c() -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let _entered = runtime.enter();
    // Tokio never removes a signal handler, even after the listener is dropped.
    let _listening = signal(SignalKind::interrupt()).context("cannot install signal handlers")?;
    Ok(())
}

/// A blocking interface to [`shutdown_signal`].
pub(crate) struct Interrupts(Receiver<()>);

impl Interrupts {
    /// Installs the handlers. A signal then ends a [`wait`](Self::wait) instead of the process.
    ///
    /// # Errors
    /// If a handler cannot be installed.
    pub(crate) fn listen() -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let (sender, receiver) = mpsc::sync_channel(1);
        let listening = {
            let _entered = runtime.enter();
            shutdown_signal().context("cannot install signal handlers")?
        };
        thread::spawn(move || {
            runtime.block_on(listening);
            // The receiver may already be gone.
            let _ = sender.send(());
        });
        Ok(Self(receiver))
    }

    /// Waits for at most `time`. Returns whether a shutdown signal has arrived.
    pub(crate) fn wait(&self, time: Duration) -> bool {
        match self.0.recv_timeout(time) {
            Ok(()) => true,
            Err(RecvTimeoutError::Timeout) => false,
            Err(RecvTimeoutError::Disconnected) => true,
        }
    }
}
