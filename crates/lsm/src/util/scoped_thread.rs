//! A part of some work on a thread of its own, for as long as the work lasts.

use std::thread::Scope;

/// Begins `work` on a thread of its own, and gives what waits for its outcome. `None`: there is no thread to be had.
pub(crate) fn begin_beside<'scope, T: Send + 'scope>(
    scope: &'scope Scope<'scope, '_>,
    name: &str,
    work: impl FnOnce() -> T + Send + 'scope,
) -> Option<impl FnOnce() -> T + 'scope> {
    let thread = std::thread::Builder::new().name(name.to_owned());
    let thread = thread.spawn_scoped(scope, work).ok()?;
    Some(|| (thread.join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
}
