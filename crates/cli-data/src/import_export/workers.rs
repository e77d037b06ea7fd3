//! A three-stage pipeline with backpressure: one producer, a pool of workers and one consumer.

use std::sync::Mutex;
use std::sync::mpsc::{self, SyncSender};
use std::thread;

use anyhow::Result;

/// Capacity of each queue between two stages.
const QUEUE: usize = 256;

/// Runs `source` on one thread, `work` on `threads` threads, and `sink` on the calling thread. The
/// sink receives `None` whenever no result is waiting, which is a good time to flush.
///
/// # Errors
/// The sink's error, or else the source's, after all threads have stopped. `stop` is called if the
/// sink fails.
pub(crate) fn run_pipeline<Job: Send, Done: Send>(
    threads: usize,
    source: impl FnOnce(&SyncSender<Job>) -> Result<()> + Send,
    work: impl Fn(Job) -> Done + Sync,
    mut sink: impl FnMut(Option<Done>) -> Result<()>,
    stop: impl Fn(),
) -> Result<()> {
    let (job_in, job_out) = mpsc::sync_channel(QUEUE);
    let (done_in, done_out) = mpsc::sync_channel(QUEUE);
    let job_out = Mutex::new(job_out);
    thread::scope(|scope| {
        let source = scope.spawn(move || source(&job_in));
        let (job_out, work) = (&job_out, &work);
        for _ in 0..threads.max(1) {
            let done_in = done_in.clone();
            scope.spawn(move || {
                loop {
                    let job = job_out.lock().expect("the lock is not poisoned").recv();
                    // The source has finished and the queue is empty.
                    let Ok(job) = job else { break };
                    if done_in.send(work(job)).is_err() {
                        // The sink has failed. Drain the queue so that the source does not block.
                        while job_out
                            .lock()
                            .expect("the lock is not poisoned")
                            .recv()
                            .is_ok()
                        {}
                        break;
                    }
                }
            });
        }
        drop(done_in);
        let drained = (|| {
            loop {
                let done = match done_out.try_recv() {
                    Ok(done) => done,
                    Err(_) => {
                        sink(None)?;
                        match done_out.recv() {
                            Ok(done) => done,
                            Err(_) => return Ok(()),
                        }
                    }
                };
                sink(Some(done))?;
            }
        })();
        if drained.is_err() {
            stop();
        }
        drop(done_out);
        let read = source
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        drained.and(read)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers(count: u64) -> impl FnOnce(&SyncSender<u64>) -> Result<()> + Send {
        move |out| {
            for number in 0..count {
                if out.send(number).is_err() {
                    break;
                }
            }
            Ok(())
        }
    }

    #[test]
    fn every_job_is_done_once() {
        let mut sum = 0;
        let sink = |done: Option<u64>| {
            sum += done.unwrap_or_default();
            Ok(())
        };
        run_pipeline(4, numbers(10_000), |number| number + 1, sink, || ()).unwrap();
        assert_eq!(sum, 50_005_000);
    }

    #[test]
    fn a_failing_sink_or_source_ends_it_all() {
        let sink = |done: Option<u64>| {
            if done == Some(500) {
                anyhow::bail!("full")
            } else {
                Ok(())
            }
        };
        let stopped = std::cell::Cell::new(false);
        assert!(
            run_pipeline(
                3,
                numbers(100_000),
                |number| number,
                sink,
                || stopped.set(true)
            )
            .is_err()
        );
        assert!(stopped.get());
        let source = |_: &SyncSender<u64>| anyhow::bail!("unreadable");
        assert!(run_pipeline(3, source, |number| number, |_| Ok(()), || ()).is_err());
    }
}
