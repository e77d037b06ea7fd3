//! Runs the tasks of single requests inside one movable task, because a loan for each would cost too much.
//!
//! Whenever that task finds itself in the pool, it gives each request a task of its own.

use std::future::poll_fn;
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::mpsc::UnboundedReceiver;

use super::Solo;

/// Further requests run in the pool.
const RUNNING_MAX: usize = 128;

/// Runs the `requests` until the runtime ends.
pub(super) fn run(
    mut requests: UnboundedReceiver<BoxFuture<'static, ()>>,
) -> impl Future<Output = ()> {
    let (mut received, mut running) = (Vec::new(), FuturesUnordered::new());
    poll_fn(move |context| {
        // The requests share this task's budget in Tokio, so receiving them must not use it up.
        while let Poll::Ready(1..) = requests.poll_recv_many(context, &mut received, usize::MAX) {
            for request in received.drain(..) {
                match running.len() < RUNNING_MAX {
                    true => running.push(Isolated(request)),
                    false => drop(tokio::spawn(request)),
                }
            }
        }
        if !Solo::is_current() {
            for Isolated(request) in mem::take(&mut running) {
                tokio::spawn(request);
            }
        }
        while running.poll_next_unpin(context) == Poll::Ready(Some(())) {}
        Poll::Pending
    })
}

/// A request whose panic ends only that request.
struct Isolated(BoxFuture<'static, ()>);

impl Future for Isolated {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        catch_unwind(AssertUnwindSafe(|| self.0.poll_unpin(context))).unwrap_or(Poll::Ready(()))
    }
}
