//! Runs clients on threads. Each function joins all of its threads, and passes their panics on.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{self, ScopedJoinHandle};

use anyhow::Result;

/// Runs `task` for all clients at once, and returns their results in order.
pub fn in_parallel<C: Send, R: Send>(
    clients: impl IntoIterator<Item = C>,
    task: impl Fn(C) -> Result<R> + Sync,
) -> Result<Vec<R>> {
    Ok(during(clients, |client, _| task(client), |_| Ok(()))?.0)
}

/// Like [`during`], for a single task.
pub fn beside<R: Send, T>(
    task: impl FnOnce(&AtomicBool) -> Result<R> + Send,
    work: impl FnOnce() -> Result<T>,
) -> Result<(R, T)> {
    let (mut results, outcome) = during([task], |task, is_over| task(is_over), |_| work())?;
    Ok((results.remove(0), outcome))
}

/// Runs `task` for all clients at once, while this thread runs `work`.
///
/// The flag that a task receives is set when `work` ends. The function that `work` receives tells
/// whether a task has already ended. A task's error takes precedence over that of `work`.
pub fn during<C: Send, R: Send, T>(
    clients: impl IntoIterator<Item = C>,
    task: impl Fn(C, &AtomicBool) -> Result<R> + Sync,
    work: impl FnOnce(&dyn Fn() -> bool) -> Result<T>,
) -> Result<(Vec<R>, T)> {
    let task = &task;
    let is_over = &AtomicBool::new(false);
    thread::scope(|scope| {
        let spawn = |client: C| scope.spawn(move || task(client, is_over));
        let threads = Vec::from_iter(clients.into_iter().map(spawn));
        let has_ended = || threads.iter().any(ScopedJoinHandle::is_finished);
        // The tasks must also end if `work` panics.
        let outcome = catch_unwind(AssertUnwindSafe(|| work(&has_ended)));
        is_over.store(true, Relaxed);
        let outcome = pass_panic_on(outcome);
        let results = threads.into_iter().map(|one| pass_panic_on(one.join()));
        Ok((results.collect::<Result<_>>()?, outcome?))
    })
}

fn pass_panic_on<T>(result: thread::Result<T>) -> T {
    result.unwrap_or_else(|panic| resume_unwind(panic))
}
