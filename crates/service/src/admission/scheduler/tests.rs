//! Tests of permits, with a paused clock.

use std::sync::Arc;

use futures_util::future::join_all;
use ringwood_api::error::Outcome;
use tokio::task::{JoinHandle, yield_now};
use tokio::time::sleep;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(10);

fn work(namespace: u32, keys: usize) -> Work {
    Work::request(NamespaceId::new(namespace), keys, 0)
}

/// Returns a scheduler whose share late requests have cut to the minimum, and its timer.
async fn under_pressure() -> (Arc<Scheduler>, JoinHandle<()>) {
    let scheduler = Arc::new(Scheduler::new(1, 100));
    let shared = Arc::clone(&scheduler);
    let timer = tokio::spawn(async move { shared.run(|_, _| {}).await });
    yield_now().await;
    let late = join_all([work(1, 1); 3].map(|one| scheduler.slice(one))).await;
    sleep(Duration::from_millis(500)).await;
    drop(late);
    (scheduler, timer)
}

#[tokio::test(start_paused = true)]
async fn lone_namespace_takes_the_lock_only_for_samples() {
    let (scheduler, _timer) = under_pressure().await;
    for _ in 0..SAMPLES_PER_ROUND {
        assert!(!scheduler.is_exempt(work(1, 1)));
        drop(scheduler.slice(work(1, 1)).await);
    }
    assert!(scheduler.is_exempt(work(1, 1)));
    assert!(!scheduler.is_shared());
    drop(scheduler.slice(work(2, 1)).await);
    assert!(!scheduler.is_exempt(work(1, 1)));
    assert!(scheduler.is_shared());

    sleep(Duration::from_secs(2)).await;
    assert!(!scheduler.is_shared());
    assert_eq!(scheduler.share(), Share::FULL);
    assert_eq!(scheduler.lock().timer_at, None);
}

#[tokio::test(start_paused = true)]
async fn full_queue_refuses_its_own_namespace_and_forgets_abandoned_requests() {
    let (scheduler, _timer) = under_pressure().await;
    let admit = |namespace| scheduler.admit(work(namespace, 1000), &Deadline::after(TIMEOUT));
    let running = admit(2).await.unwrap();
    let mut waiting: Vec<_> = (0..74).map(|_| Box::pin(admit(2))).collect();
    assert!(waiting.iter_mut().all(|one| one.now_or_never().is_none()));

    let error = ServiceError::from(admit(2).await.err().unwrap());
    assert!(error.code().retryable());
    assert_eq!(error.outcome(), Outcome::NotApplied);
    assert!(admit(3).now_or_never().is_none());

    drop((running, waiting));
    let load = scheduler.load(Class::Bulk);
    assert_eq!((load.queued, load.running, load.refused), (0, 0, 1));
}

#[tokio::test(start_paused = true)]
async fn wait_behind_stuck_work_ends_with_its_place_the_deadline_or_the_timer() {
    let (scheduler, timer) = under_pressure().await;
    let admit = |timeout| scheduler.admit(work(2, 1000), &Deadline::after(timeout));
    let (_stuck, began) = (admit(TIMEOUT).await.unwrap(), Instant::now());
    let _urgent = admit(Duration::from_millis(40)).await.unwrap();
    assert_eq!(began.elapsed().as_millis() / 10, 2);
    let _next = admit(TIMEOUT).await.unwrap();
    assert_eq!(began.elapsed().as_millis() / 10, 10);
    timer.abort();
    let _last = admit(TIMEOUT).await.unwrap();
    assert_eq!(began.elapsed().as_millis() / 10, 10);
}

#[tokio::test(start_paused = true)]
async fn request_that_turns_out_to_be_bulk_is_not_late() {
    let (scheduler, _timer) = under_pressure().await;
    sleep(Duration::from_secs(2)).await;
    let (long, short) = (
        scheduler.slice(work(1, 1)).await,
        scheduler.slice(work(1, 1)).await,
    );
    sleep(Duration::from_millis(500)).await;
    long.end_as_bulk();
    assert_eq!(scheduler.share(), Share::FULL);
    drop(short);
    assert!(scheduler.share() < Share::FULL);
}
