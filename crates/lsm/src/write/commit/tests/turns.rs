//! Tests of leader handover and wakeups. There is no log thread unless a test acts as one.

use std::cell::Cell;
use std::pin::pin;
use std::sync::mpsc::{Receiver, channel};
use std::task::{Context, Waker};
use std::thread;

use super::*;
use crate::options::Durability::{Buffered, Synced};

/// Returns a queue with a log thread, whose groups hold exactly two batches.
fn queue_of_pairs() -> CommitQueue {
    let budget = MemoryBudget::new(1 << 20, Arc::new(NoCache));
    CommitQueue::new(SeqNo::new(1), true, 2 * batch().encoded_len(), budget)
}

fn submit(queue: &CommitQueue, count: usize) -> Vec<Ticket> {
    let one = |_| queue.submit(&batch(), Synced).unwrap();
    (0..count).map(one).collect()
}

/// Submits a batch with a callback. The returned channel receives a message when the callback runs.
fn submit_with_call(queue: &CommitQueue) -> Receiver<()> {
    let (called, hears) = channel();
    let ticket = queue.submit(&batch(), Synced).unwrap();
    ticket.on_complete(move |_| called.send(()).unwrap());
    hears
}

/// Checks that `sleeper` blocks, runs `act` to wake it, and returns the result of `sleeper`.
fn woken_by<T: Send>(
    queue: &CommitQueue,
    sleeper: impl FnOnce() -> T + Send,
    act: impl FnOnce(),
) -> T {
    thread::scope(|scope| {
        let sleeper = scope.spawn(sleeper);
        while !queue.lock().has_sleepers {
            assert!(!sleeper.is_finished(), "it did not wait");
            thread::yield_now();
        }
        act();
        sleeper.join().unwrap()
    })
}

#[test]
fn full_queue_rejects_batches_until_a_group_is_committed() {
    let (queue, target) = (queue_of_pairs(), Target::default());
    submit(&queue, 2 * GROUPS_MAX - 1);
    assert!(matches!(
        queue.submit(&batch(), Synced),
        Err(Error::Stalled)
    ));
    assert_eq!([queue.published(), queue.synced()], [SeqNo::ZERO; 2]);
    queue.run(token_of_work(&queue), &target, 1);
    assert_eq!([queue.published(), queue.synced()], [SeqNo::new(2); 2]);
    submit(&queue, 1);
}

#[test]
fn only_synced_writes_after_a_shared_group_wait_for_the_log_thread() {
    let (queue, target) = (queue_of_pairs(), Target::default());
    let write = |durability| queue.write(&batch(), durability, &target).unwrap();
    let serve = || queue.run(token_of_work(&queue), &target, u32::MAX);
    submit(&queue, 2);
    serve();
    write(Buffered);
    write(Synced);
    submit(&queue, 2);
    serve();
    thread::scope(|scope| {
        scope.spawn(|| write(Synced));
        serve();
    });
    assert_eq!(target.check_order(), 7);
}

#[test]
fn group_commit_3_writer_waits_for_the_current_leader() {
    let (queue, target) = (queue(false), Target::default());
    let leader = queue.become_leader().unwrap();
    let write = || queue.write(&batch(), Buffered, &target).unwrap();
    assert_eq!(woken_by(&queue, write, || drop(leader)), SeqNo::new(1));
}

#[test]
fn group_commit_5_writer_commits_itself_if_the_log_thread_may_be_in_a_callback() {
    let (queue, target) = (queue(true), Target::default());
    let ticket = queue.submit(&batch(), Synced).unwrap();
    assert!(!queue.needs_writer());
    queue.set_log_thread_busy(true);
    assert!(queue.needs_writer());
    queue.finish(ticket, &target).unwrap();
    queue.set_log_thread_busy(false);

    let _in_a_call = queue.defer_notifications();
    let ticket = queue.submit(&batch(), Synced).unwrap();
    queue.finish(ticket, &target).unwrap();
}

#[test]
fn group_commit_5_deferring_callbacks_of_one_queue_does_not_affect_another() {
    let queues = [queue(false), queue(false)];
    let hears = queues.each_ref().map(submit_with_call);
    let _held = queues[0].defer_notifications();
    for queue in &queues {
        queue.write(&batch(), Synced, &Target::default()).unwrap();
    }
    assert_eq!(hears.map(|call| call.try_recv().is_ok()), [false, true]);
}

#[test]
fn group_commit_5_workers_are_woken_once_for_callbacks_and_never_for_wakers() {
    let (queue, target) = (queue(true), Target::default());
    let times = Cell::new(0);
    let write_and_call = || {
        while !queue.lock().groups.is_empty() {
            queue.run(queue.become_leader().unwrap(), &target, 1);
        }
        queue.deliver_on_log_thread(|| times.set(times.get() + 1));
        assert!(!queue.is_log_thread_busy());
        times.get()
    };
    let ticket = pin!(queue.submit(&batch(), Synced).unwrap());
    assert!(
        ticket
            .poll(&mut Context::from_waker(Waker::noop()))
            .is_pending()
    );
    assert_eq!(write_and_call(), 0);
    let _hears = [0; 2].map(|_| submit_with_call(&queue));
    assert_eq!(write_and_call(), 1);
}

#[test]
fn pending_callbacks_end_a_leader_turn_after_one_group() {
    let (queue, target) = (queue(true), Target::default());
    let _hears = submit_with_call(&queue);
    submit(&queue, 4);
    let turn = || {
        queue.run(queue.become_leader().unwrap(), &target, u32::MAX);
        target.check_order()
    };
    assert_eq!([turn(), turn()], [1, 2]);
    queue.deliver_notifications();
    assert_eq!(turn(), 5);
}

#[test]
fn log_thread_sleeps_until_it_has_work() {
    let (queue, target) = (queue(true), Target::default());
    let wait = || queue.wait_for_work();
    let holding = woken_by(&queue, wait, || drop(submit(&queue, 1)));
    let LogWork::Write(leader) = woken_by(&queue, wait, || drop(holding)) else {
        panic!("a batch waits");
    };
    let _hears = submit_with_call(&queue);
    let work = woken_by(&queue, wait, || queue.run(leader, &target, u32::MAX));
    assert!(matches!(work, LogWork::Notifications));
    queue.deliver_notifications();
    assert!(!queue.is_closed());
    assert!(matches!(
        woken_by(&queue, wait, || queue.close()),
        LogWork::Ended
    ));
    assert!(queue.is_closed());
}

#[test]
fn releasing_leadership_wakes_only_threads_that_wait_for_it() {
    let queue = queue(true);
    let leader = queue.become_leader();
    let leader = woken_by(&queue, || queue.become_leader(), || drop(leader));
    // Simulate an idle log thread, which sets this flag before it sleeps.
    queue.lock().has_sleepers = true;
    drop(leader);
    assert!(queue.lock().has_sleepers);
}

#[test]
fn group_commit_4_nothing_is_written_after_a_failed_append() {
    let target = Target {
        fails_with: Some(Error::WouldBlock),
        ..Target::default()
    };
    let queue = queue(false);
    let [first, second] = [0; 2].map(|_| queue.submit(&batch(), Synced).unwrap());
    queue.run(token_of_work(&queue), &target, u32::MAX);
    assert!(matches!(first.wait(), Err(Error::OutcomeUnknown { .. })));
    assert!(matches!(second.wait(), Err(Error::Failed { .. })));
    assert!(matches!(queue.failure(), Some(Error::WouldBlock)));
    assert_eq!(*target.steps.lock().unwrap(), [Step::Append(1, 1)]);
}

fn submit_value(queue: &CommitQueue, len: usize) {
    let mut batch = Batch::new();
    batch
        .put(KeyspaceId::for_tests(0), b"key", &vec![0; len])
        .unwrap();
    drop(queue.submit(&batch, Durability::Synced).unwrap());
}

#[test]
fn only_the_outermost_hold_wakes_the_log_thread() {
    let queue = queue(true);
    queue.lock().has_sleepers = true;
    let (outer, inner) = (queue.hold(), queue.hold());
    submit_value(&queue, 1);
    drop(inner);
    assert!(queue.lock().has_sleepers);
    drop(outer);
    assert!(!queue.lock().has_sleepers);
}

#[test]
fn second_spare_buffer_is_kept_only_if_it_is_small() {
    for (len, spares) in [(100, 2), (500_000, 1)] {
        let queue = queue(false);
        (0..3).for_each(|_| submit_value(&queue, len));
        queue.run(token_of_work(&queue), &Target::default(), u32::MAX);
        assert_eq!(queue.lock().spares.len(), spares);
    }
}

#[test]
fn pending_group_advances_with_each_commit_and_ends_with_a_failure() {
    let queue = queue(true);
    assert_eq!(queue.pending(), None);
    (0..2).for_each(|_| submit_value(&queue, 1));
    assert_eq!(queue.pending(), Some(0));
    queue.run(token_of_work(&queue), &Target::default(), 1);
    assert_eq!(queue.pending(), Some(1));
    queue.fail(Error::Closed);
    assert_eq!(queue.pending(), None);
}
