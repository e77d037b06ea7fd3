//! The threads of low priority on which bulk and background work reads and computes.
//!
//! A window limits how many slices run, but even one slice can keep a core from a short request. An
//! unprivileged thread cannot regain its priority, so these threads form a runtime of their own. Work
//! that reads or writes rows under the lock of a partition, or holds back the writes of a shard,
//! must not use them.

use std::sync::LazyLock;

use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};

/// The niceness that the threads add. On a busy core, each gets a tenth of the time of another thread.
const NICENESS: i32 = 10;

/// The runtime starts on first use. It owns no sockets.
static POOL: LazyLock<Option<Runtime>> = LazyLock::new(|| {
    let mut builder = Builder::new_multi_thread();
    builder.enable_time().thread_name("ringwood-bulk");
    builder.thread_keep_alive(crate::task::THREAD_KEEP_ALIVE);
    builder.on_thread_start(lower_priority).build().ok()
});

/// Returns the runtime. A node on a single-threaded runtime has none, because its clock may be paused.
pub(super) fn handle() -> Option<&'static Handle> {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::MultiThread => POOL.as_ref().map(Runtime::handle),
        _ => None,
    }
}

fn lower_priority() {
    // Other systems would lower the priority of the whole process.
    if cfg!(target_os = "linux") {
        // If a sandbox forbids the call, the thread keeps its priority.
        let _ = rustix::process::nice(NICENESS);
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn only_the_pool_has_a_lower_priority() {
        let niceness = || rustix::process::getpriority_process(None).unwrap();
        let before = niceness();
        let in_pool = handle().unwrap().spawn_blocking(niceness).await.unwrap();
        assert_eq!((in_pool, niceness()), ((before + NICENESS).min(19), before));
    }
}
