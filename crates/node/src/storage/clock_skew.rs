//! How this node's time stands to the others', who take no version that is far ahead of theirs.

use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ringwood_env::{Clock, UnixMillis};
use ringwood_types::Hlc;

const UNKNOWN: i64 = i64::MAX;

/// Another node's time less this machine's monotonic one, in milliseconds: it was read between question and answer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Heard {
    pub(crate) earliest: i64,
    pub(crate) latest: i64,
}

/// What the others' time is, counted on by this machine's monotonic clock: so a leap of its time shows at once.
#[derive(Debug)]
pub(crate) struct Lead {
    clock: Arc<dyn Clock>,
    /// What most others' time is not past, as in [`Heard`].
    latest: AtomicI64,
    /// What it is not before. Not known of one other alone: either of two may be wrong.
    earliest: AtomicI64,
    /// They take what is ahead of theirs by so much, in milliseconds.
    most: u64,
}

impl Lead {
    pub(super) const fn new(clock: Arc<dyn Clock>, most: u64) -> Self {
        Self {
            clock,
            latest: AtomicI64::new(UNKNOWN),
            earliest: AtomicI64::new(UNKNOWN),
            most,
        }
    }

    /// Takes what each of the others has said.
    pub(crate) fn set<'a>(&self, heard: impl Iterator<Item = &'a Heard>) {
        let (mut earliest, mut latest): (Vec<_>, Vec<_>) =
            heard.map(|one| (one.earliest, one.latest)).unzip();
        earliest.sort_unstable();
        latest.sort_unstable();
        let latest = latest.get(latest.len() / 2).copied();
        let earliest = (earliest.len() > 1).then(|| earliest[(earliest.len() - 1) / 2]);
        self.latest.store(latest.unwrap_or(UNKNOWN), Relaxed);
        self.earliest.store(earliest.unwrap_or(UNKNOWN), Relaxed);
    }

    fn read(&self, theirs: &AtomicI64) -> Option<UnixMillis> {
        let theirs = Some(theirs.load(Relaxed)).filter(|&theirs| theirs != UNKNOWN)?;
        let passed = u64::try_from(self.clock.monotonic().as_millis()).ok()?;
        Some(passed.saturating_add_signed(theirs))
    }

    /// By how much `time` is ahead of theirs, at least.
    pub(crate) fn of(&self, time: Hlc) -> Duration {
        let theirs = self.read(&self.latest).unwrap_or(UnixMillis::MAX);
        Duration::from_millis(time.millis().saturating_sub(theirs))
    }

    /// By how much `time` is behind theirs, as far as that is known.
    pub(crate) fn lag(&self, time: Hlc) -> Duration {
        let theirs = self
            .read(&self.earliest)
            .or_else(|| self.read(&self.latest));
        Duration::from_millis(theirs.unwrap_or(0).saturating_sub(time.millis()))
    }

    /// `now`, or their time where most nodes say that it is too far ahead.
    #[inline]
    pub(crate) fn not_ahead(&self, now: UnixMillis) -> UnixMillis {
        match self.earliest.load(Relaxed) {
            UNKNOWN => now,
            _ => self.told(Hlc::at(now)).millis(),
        }
    }

    /// `now`, or their time where most nodes say that it is too far behind.
    pub(crate) fn not_behind(&self, now: UnixMillis) -> UnixMillis {
        let theirs = self.read(&self.earliest);
        theirs
            .filter(|theirs| theirs.saturating_sub(now) > self.most)
            .unwrap_or(now)
    }

    /// Whether `time` is further from theirs than clocks may differ, either way.
    pub(crate) fn is_off(&self, time: Hlc) -> bool {
        self.of(time).max(self.lag(time)).as_millis() > u128::from(self.most)
    }

    /// Whether another node shows about that time.
    pub(crate) fn agrees(&self, heard: Heard, time: UnixMillis) -> bool {
        let passed = u64::try_from(self.clock.monotonic().as_millis()).unwrap_or(u64::MAX);
        let [earliest, latest] =
            [heard.earliest, heard.latest].map(|one| passed.saturating_add_signed(one));
        (earliest.saturating_sub(self.most)..=latest.saturating_add(self.most)).contains(&time)
    }

    /// Whether others would not take a version of that time.
    pub(crate) fn is_too_long(&self, time: Hlc) -> bool {
        self.of(time).as_millis() > u128::from(self.most)
    }

    /// A time of this node, as others are told of it: theirs, where this one's is wrong.
    pub(super) fn told(&self, time: Hlc) -> Hlc {
        let lead = self.of(time).as_millis();
        match u64::try_from(lead) {
            Ok(lead) if lead > self.most => Hlc::at(time.millis() - lead),
            _ => time,
        }
    }
}
