//! A helper for running part of a task on a scoped thread, if the system can start one.

use std::thread::Scope;

/// Starts `work` on a named thread and returns a closure that joins it. Returns `None` if no thread
/// can be started.
pub(crate) fn spawn_scoped<'scope, T: Send + 'scope>(
    scope: &'scope Scope<'scope, '_>,
    name: &str,
    work: impl FnOnce() -> T + Send + 'scope,
) -> Option<impl FnOnce() -> T + 'scope> {
    let thread = std::thread::Builder::new().name(name.to_owned());
    let thread = thread.spawn_scoped(scope, work).ok()?;
    Some(|| (thread.join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
}
