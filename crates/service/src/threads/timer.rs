//! [`MovableTimer`]: a timer that fires on the runtime of the thread that uses it.
//!
//! A lane's timer fires up to a thousand times a second. In the pool, each of these would wake two threads.

use std::pin::Pin;

use tokio::time::{Instant, Sleep, sleep_until};

use super::Solo;

pub(crate) struct MovableTimer {
    sleep: Pin<Box<Sleep>>,
    is_on_solo: bool,
}

impl MovableTimer {
    pub(crate) fn new(deadline: Instant) -> Self {
        let solo = Solo::current();
        let _entered = solo.map(|solo| solo.thread.enter());
        Self {
            sleep: Box::pin(sleep_until(deadline)),
            is_on_solo: solo.is_some(),
        }
    }

    /// Returns the timer. The task must poll it again before each wait for it.
    #[inline]
    pub(crate) fn get(&mut self) -> Pin<&mut Sleep> {
        if self.is_on_solo != Solo::is_current() {
            *self = Self::new(self.sleep.deadline());
        }
        self.sleep.as_mut()
    }
}
