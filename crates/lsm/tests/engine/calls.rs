//! Tests of user code that the store calls: callbacks, wakers and update closures.

use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};
use std::thread;
use std::time::Duration;

use ringwood_lsm::{Batch, Db, Durability, Error, Keyspace, Options, Ticket, Update};

use crate::store_kit::new_keyspace;

/// A timeout that only a deadlock should reach.
const PATIENCE: Duration = Duration::from_secs(60);

struct Site {
    db: Db,
    space: Keyspace,
    directory: tempfile::TempDir,
}

fn site(threads: usize) -> Site {
    let directory = tempfile::tempdir().unwrap();
    let mut options = Options::new(directory.path());
    options.threads = threads;
    let db = Db::open(options).unwrap();
    let space = new_keyspace(&db, "data");
    Site {
        db,
        space,
        directory,
    }
}

fn submit(site: &Site, key: &[u8]) -> Ticket {
    let mut batch = Batch::new();
    batch.put(site.space.id(), key, b"value").unwrap();
    site.db.submit(&batch, Durability::Synced).unwrap()
}

fn wait<T>(receiver: &Receiver<T>) -> T {
    receiver
        .recv_timeout(PATIENCE)
        .expect("nobody waits for ever")
}

#[test]
fn callback_can_make_a_blocking_write() {
    for threads in [1, 2] {
        let site = site(threads);
        let (told, hear) = channel();
        for n in 0..20_u8 {
            let (space, told) = (site.space.clone(), told.clone());
            submit(&site, &[n]).on_complete(move |outcome| {
                outcome.unwrap();
                let durability = [Durability::Synced, Durability::Buffered][usize::from(n % 2)];
                told.send(space.put(&[n, n], b"inside", durability))
                    .unwrap();
            });
        }
        for _ in 0..20 {
            wait(&hear).unwrap();
        }
        assert!((0..20_u8).all(|n| site.space.get(&[n, n]).unwrap().is_some()));
    }
}

#[test]
fn callback_can_write_in_a_store_without_background_threads() {
    let site = site(0);
    let (told, hear) = channel();
    let space = site.space.clone();
    submit(&site, b"first").on_complete(move |_| {
        told.send(space.put(b"second", b"inside", Durability::Synced))
            .unwrap();
    });
    while let Some(job) = site.db.next_job() {
        site.db.run(job).unwrap();
    }
    wait(&hear).unwrap();
    assert!(site.space.get(b"second").unwrap().is_some());
}

#[test]
fn a_callback_may_wait_for_another_threads_write() {
    let site = site(2);
    let (told, hear) = channel();
    let space = site.space.clone();
    submit(&site, b"first").on_complete(move |_| {
        let other = thread::spawn(move || space.put(b"second", b"", Durability::Synced).map(drop));
        told.send(other.join().unwrap()).unwrap();
    });
    wait(&hear).unwrap();
}

#[test]
fn slow_callback_does_not_block_writes() {
    let site = site(2);
    let here = thread::current().id();
    let leave = loop {
        let (entered, inside) = channel();
        let (leave, left) = channel::<()>();
        submit(&site, b"slow").on_complete(move |_| {
            // If the write has already completed, the callback runs immediately on this thread.
            let is_elsewhere = thread::current().id() != here;
            entered.send(is_elsewhere).unwrap();
            if is_elsewhere {
                left.recv_timeout(PATIENCE).unwrap();
            }
        });
        if wait(&inside) {
            break leave;
        }
    };
    // Write in every way: inline, through a ticket, and many at once.
    site.space.put(b"one", b"", Durability::Synced).unwrap();
    submit(&site, b"two").wait().unwrap();
    let tickets: Vec<_> = (0..50_u8).map(|n| submit(&site, &[n])).collect();
    for ticket in tickets {
        ticket.wait().unwrap();
    }
    site.db.flush().unwrap();
    leave.send(()).unwrap();
}

#[test]
fn a_waker_may_write() {
    struct Writes(Keyspace, Mutex<std::sync::mpsc::Sender<Result<(), Error>>>);
    impl Wake for Writes {
        fn wake(self: Arc<Self>) {
            let written = self.0.put(b"inside", b"", Durability::Synced).map(drop);
            self.1.lock().unwrap().send(written).unwrap();
        }
    }
    let site = site(1);
    let (told, hear) = channel();
    let waker = Waker::from(Arc::new(Writes(site.space.clone(), Mutex::new(told))));
    for _ in 0..20 {
        let mut ticket = Box::pin(submit(&site, b"key"));
        let pending = ticket
            .as_mut()
            .poll(&mut Context::from_waker(&waker))
            .is_pending();
        if pending {
            wait(&hear).unwrap();
        }
    }
}

#[test]
fn group_commit_5_callback_triggered_from_a_waker_can_wait_for_a_ticket() {
    struct Submits(Arc<Site>, std::sync::mpsc::Sender<()>);
    impl Wake for Submits {
        fn wake(self: Arc<Self>) {
            let site = Arc::clone(&self.0);
            submit(&site, b"second").on_complete(move |_| {
                submit(&self.0, b"third").wait().unwrap();
                self.1.send(()).unwrap();
            });
            // This write's group also commits the second write, as any concurrent writer's could.
            site.space.put(b"other", b"", Durability::Synced).unwrap();
        }
    }
    let site = Arc::new(site(1));
    let (told, hear) = channel();
    let waker = Waker::from(Arc::new(Submits(Arc::clone(&site), told)));
    let context = &mut Context::from_waker(&waker);
    while Box::pin(submit(&site, b"first"))
        .as_mut()
        .poll(context)
        .is_ready()
    {}
    wait(&hear);
}

#[test]
fn the_last_handle_may_be_dropped_in_a_callback() {
    for threads in [1, 2] {
        let Site {
            db,
            space,
            directory,
        } = site(threads);
        let (told, hear) = channel();
        let mut batch = Batch::new();
        batch.put(space.id(), b"key", b"value").unwrap();
        let ticket = db.submit(&batch, Durability::Synced).unwrap();
        ticket.on_complete(move |_| {
            drop((space, db));
            told.send(()).unwrap();
        });
        wait(&hear);
        let db = Db::open(Options::new(directory.path())).unwrap();
        assert!(db.keyspace("data").unwrap().get(b"key").unwrap().is_some());
    }
}

#[test]
fn key_lock_1_nested_update_is_rejected_for_any_key() {
    let site = site(1);
    for n in 0..=u16::MAX >> 4 {
        let inner = n.to_be_bytes();
        let updated = site.space.update(b"outer", Durability::Buffered, |_| {
            let nested = site
                .space
                .update(&inner, Durability::Buffered, |_| Update::Delete);
            assert!(matches!(nested, Err(Error::NestedUpdate)));
            Update::Put(inner.to_vec())
        });
        assert!(updated.unwrap().is_some());
    }
    // The key can be updated again afterwards, and in another store during the update.
    let other = self::site(1);
    let updated = site.space.update(b"outer", Durability::Buffered, |_| {
        other
            .space
            .update(b"outer", Durability::Buffered, |_| Update::Keep)
            .unwrap();
        Update::Delete
    });
    assert!(updated.unwrap().is_some());
}

#[test]
fn group_commit_5_a_callback_may_update_the_key_that_is_being_updated() {
    let site = site(1);
    let (told, hear) = channel();
    // An update's commit group includes other writers' changes and runs their callbacks.
    for n in 0..200_u8 {
        let (space, told) = (site.space.clone(), told.clone());
        submit(&site, &[n]).on_complete(move |_| {
            let updated = space.update(b"key", Durability::Buffered, |_| Update::Put(vec![n]));
            told.send(updated.map(drop)).unwrap();
        });
        let updated = site
            .space
            .update(b"key", Durability::Synced, |_| Update::Put(vec![n]));
        updated.unwrap();
    }
    for _ in 0..200 {
        wait(&hear).unwrap();
    }
}

#[test]
fn batches_submitted_together_commit_at_the_end_or_when_they_are_awaited() {
    let site = site(2);
    let ticket = site.db.submit_together(|| {
        site.db.wait_for(submit(&site, b"awaited")).unwrap();
        site.db.submit_together(|| submit(&site, b"nested"))
    });
    ticket.wait().unwrap();
    submit(&site, b"after").wait().unwrap();
    assert!(site.space.get(b"nested").unwrap().is_some());
}
