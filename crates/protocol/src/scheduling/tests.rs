//! Tests of the slow start, of congestion and of the cost of responses.

use super::*;

const NOW: Time = Time::from_micros(10_000_000);

fn work(namespace: u32, keys: usize) -> Work {
    Work::request(NamespaceId::new(namespace), keys, 0)
}

/// Submits work whose waiter is its namespace. Returns the ticket if the work starts at once.
fn start(scheduler: &mut Scheduler<u32>, now: Time, work: Work) -> Option<Ticket> {
    match scheduler.submit(now, work, None, || work.namespace.get()) {
        Decision::Start(ticket) => Some(ticket),
        _ => None,
    }
}

fn with_light_client() -> Scheduler<u32> {
    let mut scheduler = Scheduler::new(1, 1000);
    let ticket = start(&mut scheduler, NOW, work(1, 1)).unwrap();
    scheduler.finish(NOW, ticket, Some(NOW));
    scheduler
}

#[test]
fn burst_starts_slowly_only_beside_short_requests() {
    let started = |mut scheduler: Scheduler<u32>, keys| {
        let tickets = (0..32).filter_map(|_| start(&mut scheduler, NOW, work(2, keys)));
        let count = tickets.count();
        assert_eq!(scheduler.share(), Share::FULL);
        count
    };
    assert_eq!(started(Scheduler::new(1, 1000), 1), 32);
    assert_eq!(started(Scheduler::new(1, 1000), 1000), 32);
    let window = Share::START.short_window() as usize;
    assert_eq!(started(with_light_client(), 1), window);
    assert_eq!(started(with_light_client(), 1000), 1);
}

#[test]
fn scheduler_2_large_response_delays_the_next_turn_of_its_namespace() {
    for (len, next) in [(0, 2), (1 << 20, 3)] {
        let mut scheduler = with_light_client();
        let [running, ..] = [2, 2, 3].map(|id| start(&mut scheduler, NOW, work(id, 1000)));
        scheduler.charge(running.unwrap(), len);
        scheduler.finish(NOW, running.unwrap(), Some(NOW));
        assert_eq!(scheduler.poll_started(NOW), Some(next));
    }
}

#[test]
fn scheduler_4_lone_namespace_has_a_window_only_while_all_requests_are_slow() {
    let (mut scheduler, mut now) = (Scheduler::new(1, 1000), NOW);
    for (took, window) in [
        (ROUND, None),
        (6 * ROUND, Some(CONGESTED_WINDOW)),
        (ROUND, None),
    ] {
        let began = now;
        now = now.after(took);
        for ticket in [work(1, 1); 8].map(|one| start(&mut scheduler, began, one)) {
            scheduler.finish(now, ticket.unwrap(), Some(began));
        }
        assert!(scheduler.wake(now).is_some());
        assert_eq!(scheduler.short_window(), window);
    }
}

#[test]
fn scheduler_1_responses_cost_nothing_while_no_work_waits() {
    let mut scheduler = with_light_client();
    let running = start(&mut scheduler, NOW, work(2, 1000)).unwrap();
    scheduler.charge(running, 1 << 30);
    for id in [2, 3] {
        assert!(start(&mut scheduler, NOW, work(id, 1000)).is_none());
    }
    scheduler.finish(NOW, running, Some(NOW));
    assert_eq!(scheduler.poll_started(NOW), Some(2));
}

#[test]
fn slow_start_ends_when_short_requests_pause() {
    let mut scheduler = with_light_client();
    assert!(start(&mut scheduler, NOW, work(2, 1000)).is_some());
    assert!(start(&mut scheduler, NOW, work(2, 1000)).is_none());
    for (rounds, share) in [(1, Share::START.raised()), (2, Share::FULL)] {
        assert!(scheduler.wake(NOW.after(rounds * ROUND)).is_some());
        assert_eq!(scheduler.slice_share(), share);
    }
}
