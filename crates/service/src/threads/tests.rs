//! Tests of moving tasks, on real threads and sockets.

use std::sync::mpsc;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, yield_now};
use tokio::time::{Instant, sleep, timeout};

use super::governor::Cause;
use super::*;

fn with_threads(test: impl AsyncFnOnce(&'static Solo)) {
    let threads = Threads::without_governor(2).unwrap();
    let bounded = async { timeout(Duration::from_secs(120), test(threads.solo)).await };
    threads.pool().block_on(bounded).expect("a task hangs");
}

/// Starts a movable task that responds to each byte with whether it runs on the solo thread.
async fn start_responder(solo: &'static Solo) -> (TcpStream, JoinHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap())
        .await
        .unwrap();
    let mut socket = MovableSocket::from(listener.accept().await.unwrap().0);
    let respond = async move {
        let mut timer = MovableTimer::new(Instant::now());
        while socket.read_u8().await.is_ok() {
            timer.get().reset(Instant::now() + Duration::from_millis(1));
            std::future::poll_fn(|context| timer.get().poll(context)).await;
            socket.write_u8(Solo::is_current().into()).await.unwrap();
        }
    };
    (client, tokio::spawn(loan::run(solo, respond.boxed())))
}

async fn is_served_by_solo(client: &mut TcpStream) -> bool {
    client.write_u8(0).await.unwrap();
    client.read_u8().await.unwrap() == 1
}

/// Starts a movable task that calls `action` once it has reached the solo thread.
fn call_on_solo<T: Send + 'static>(
    solo: &'static Solo,
    action: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    let future = async {
        while !Solo::is_current() {
            sleep(Duration::from_millis(1)).await;
        }
        action()
    };
    tokio::spawn(loan::run(solo, future.boxed()))
}

#[test]
fn connection_survives_many_moves_and_closes_with_its_task() {
    with_threads(async |solo| {
        let (mut client, task) = start_responder(solo).await;
        for is_gathered in [false, true].repeat(100) {
            solo.set_gathered(is_gathered);
            while is_served_by_solo(&mut client).await != is_gathered {}
        }
        task.abort();
        client.read_u8().await.unwrap_err();
    });
}

#[test]
fn threads_1_connection_leaves_a_blocked_solo_thread() {
    with_threads(async |solo| {
        let (mut client, _task) = start_responder(solo).await;
        solo.set_gathered(true);
        while !is_served_by_solo(&mut client).await {}
        let (resume, resumed) = mpsc::sync_channel(0);
        let blocker = call_on_solo(solo, move || resumed.iter().sum::<u8>());
        resume.send(7).unwrap();
        assert_eq!(governor::watch(solo, false).await, Cause::Blocked);
        solo.set_gathered(false);
        assert!(!is_served_by_solo(&mut client).await);
        drop(resume);
        assert_eq!(blocker.await.unwrap(), 7);
    });
}

#[test]
fn panic_on_the_solo_thread_reaches_the_handle_of_the_task() {
    with_threads(async |solo| {
        solo.set_gathered(true);
        assert!(
            call_on_solo::<()>(solo, || panic!("a bug"))
                .await
                .unwrap_err()
                .is_panic()
        );
    });
}

#[test]
fn nearby_task_runs_on_the_solo_thread_until_the_tasks_spread() {
    with_threads(async |solo| {
        solo.set_gathered(true);
        let mut places = loop {
            let (report, mut places) = tokio::sync::mpsc::channel(1);
            call_on_solo(solo, || {
                spawn_nearby(async { panic!("this ends only one request") }.boxed());
                spawn_nearby(
                    async move { while report.send(Solo::is_current()).await.is_ok() {} }.boxed(),
                );
            });
            if places.recv().await.unwrap() {
                break places;
            }
        };
        let other = call_on_solo(solo, || tokio::spawn(async { Solo::is_current() }));
        assert!(!other.await.unwrap().await.unwrap());
        solo.set_gathered(false);
        while places.recv().await.unwrap() {}
    });
}

#[test]
fn governor_gathers_active_tasks_and_spreads_them_for_bulk_work() {
    with_threads(async |solo| {
        solo.has_bulk_work.store(true, Relaxed);
        assert_eq!(governor::watch(solo, true).await, Cause::BulkWork);
        tokio::spawn(governor::run(solo, false));
        let active = async {
            while !Solo::is_current() {
                yield_now().await;
            }
        };
        loan::run(solo, active.boxed()).await;
    });
}

#[test]
fn requeue_yields_once_and_only_on_the_solo_thread() {
    with_threads(async |solo| {
        assert!(requeue().now_or_never().is_some());
        solo.set_gathered(true);
        let polls = call_on_solo(solo, || {
            let mut requeued = requeue().boxed();
            [(); 2].map(|()| (&mut requeued).now_or_never())
        });
        assert_eq!(polls.await.unwrap(), [None, Some(())]);
    });
}
