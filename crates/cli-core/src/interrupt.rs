//! Signal handling for commands that must clean up before they exit.

use std::future::{Future, poll_fn};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::task::Poll;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};

use crate::os;

const STOP_SIGNALS: [Signal; 2] = [Signal::INT, Signal::TERM];

/// Returns a future that completes on SIGINT or SIGTERM.
///
/// The handlers are installed before this function returns, so these signals cannot kill the
/// process afterwards.
///
/// # Errors
/// If a handler cannot be installed.
pub fn stop_signal() -> Result<impl Future<Output = ()>> {
    any_of(STOP_SIGNALS.into())
}

/// Like [`stop_signal`], for all of [`shutdown_signals`].
///
/// # Errors
/// If a handler cannot be installed.
pub fn shutdown_signal() -> Result<impl Future<Output = ()>> {
    any_of(shutdown_signals())
}

/// Returns the signals with which users, terminals and limits end a command. Apart from SIGINT and
/// SIGTERM, a signal stays ignored if the parent has ignored it, as `nohup` does.
pub fn shutdown_signals() -> Vec<Signal> {
    let others = [
        Signal::HUP,
        Signal::QUIT,
        Signal::USR1,
        Signal::USR2,
        Signal::ALARM,
        Signal::XCPU,
    ];
    let others = others.into_iter().filter(|&one| !os::is_ignored(one));
    others.chain(STOP_SIGNALS).collect()
}

fn any_of(signals: Vec<Signal>) -> Result<impl Future<Output = ()>> {
    let listen = |one: Signal| signal(SignalKind::from_raw(one.as_raw()));
    let mut listeners = signals
        .into_iter()
        .map(listen)
        .collect::<Result<Vec<_>, _>>()?;
    Ok(poll_fn(move |context| {
        match listeners
            .iter_mut()
            .any(|one| one.poll_recv(context).is_ready())
        {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    }))
}

/// Makes this process survive Ctrl-C. Its child processes still terminate on it.
///
/// # Errors
/// If the handler cannot be installed.
pub fn survive_ctrl_c() -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let _entered = runtime.enter();
    // Tokio never removes a signal handler, even after the listener is dropped.
    let _listening = signal(SignalKind::interrupt()).context("cannot install signal handlers")?;
    Ok(())
}

/// A blocking interface to [`shutdown_signal`].
pub struct Interrupts(Receiver<()>);

impl Interrupts {
    /// Installs the handlers. A signal then ends a [`wait`](Self::wait) instead of the process.
    ///
    /// # Errors
    /// If a handler cannot be installed.
    pub fn listen() -> Result<Self> {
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
    pub fn wait(&self, time: Duration) -> bool {
        match self.0.recv_timeout(time) {
            Ok(()) => true,
            Err(RecvTimeoutError::Timeout) => false,
            Err(RecvTimeoutError::Disconnected) => true,
        }
    }
}
