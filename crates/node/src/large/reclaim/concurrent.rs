//! Runs a few of the reclaimer's jobs at a time, without a runtime.
//!
//! Reclaiming one value takes about ten round trips. Between regions that is about a second, so a
//! serial reclaimer would fall behind a few uploads per second.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::Poll;

/// The most jobs that run at one time.
const JOBS_MAX: usize = 8;

/// Runs `job` for each item, in order, with up to [`JOBS_MAX`] of them in progress.
pub(super) async fn for_each<T, F>(items: Vec<T>, job: impl Fn(T) -> F)
where
    F: Future<Output = ()>,
{
    let (mut waiting, mut running) = (items.into_iter(), Vec::<Pin<Box<F>>>::new());
    poll_fn(move |context| {
        running.retain_mut(|one| one.as_mut().poll(context).is_pending());
        while running.len() < JOBS_MAX
            && let Some(item) = waiting.next()
        {
            let mut started = Box::pin(job(item));
            if started.as_mut().poll(context).is_pending() {
                running.push(started);
            }
        }
        match running.is_empty() {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    })
    .await;
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    #[test]
    fn a_blocked_job_delays_no_other_and_the_limit_holds() {
        let (started, released) = (&Cell::new(0), &Cell::new(0));
        let job = |index: usize| async move {
            started.set(started.get() + 1);
            poll_fn(|_| match (1..released.get()).contains(&index) {
                true => Poll::Ready(()),
                false if released.get() == usize::MAX => Poll::Ready(()),
                false => Poll::Pending,
            })
            .await;
        };
        let mut all = pin!(for_each((0..20).collect(), job));
        let mut poll = |release| {
            released.set(release);
            let state = all.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            (state.is_ready(), started.get())
        };
        assert_eq!(poll(0), (false, JOBS_MAX));
        assert_eq!(poll(20), (false, 20));
        assert_eq!(poll(usize::MAX), (true, 20));
    }
}
