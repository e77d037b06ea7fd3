//! The client workload generator.
//!
//! Each client sends one request at a time, for one of a few shared keys, to a random node.

use ringwood_env::SeededRandom;
use ringwood_protocol::quorum::Level;

use crate::history::{Kind, Terms};
use crate::mix::Mix;
use crate::queue::{MILLI, Moment, SECOND};

/// How long a client waits for a response.
pub(crate) const PATIENCE: Moment = 3000 * MILLI;

/// Draws a client's next request: the delay before it, the key and the operation.
pub(crate) fn next(random: &SeededRandom, keys: u64) -> (Moment, u64, Kind) {
    let wait = match random.chance(0.8) {
        true => random.below(20 * MILLI),
        false => random.below(1000 * MILLI),
    };
    let kind = match random.below(10) {
        0..=4 => Kind::Put,
        5 => Kind::Delete,
        6 => Kind::Scan,
        _ => Kind::Get,
    };
    (wait, random.below(keys), kind)
}

/// Draws the consistency options of a request. The client assumes that there are `replicas`
/// replicas.
pub(crate) fn terms(
    random: &SeededRandom,
    mix: &Mix,
    replicas: u8,
    (kind, may_be_sloppy): (Kind, bool),
) -> Terms {
    if mix.isolates_holder() && may_be_sloppy && kind == Kind::Put {
        return Terms {
            sloppy: true,
            ..Terms::of(Level::One)
        };
    }
    if mix.levels == 0.0 || !random.chance(mix.levels) {
        return Terms::of(Level::Quorum);
    }
    let number = Level::Exactly(*random.pick(&[1, 2, replicas]));
    let sloppy = may_be_sloppy && random.chance(0.4);
    let level = match mix.regions.is_some() && random.chance(0.4) {
        true => Level::EachQuorum,
        false => *random.pick(&[Level::One, Level::Quorum, Level::All, number]),
    };
    Terms {
        sloppy,
        ..Terms::of(level)
    }
}

/// Adjusts an operation so that keys have idle periods.
///
/// With `keys_rest`, each key cycles through being written, deleted and only read. In a run with
/// TTLs, even-numbered keys are left to expire instead of being deleted.
pub(crate) fn with_rests(mix: &Mix, now: Moment, key: u64, kind: Kind) -> Kind {
    let expires = mix.has_ttls() && key.is_multiple_of(2);
    match (kind, (now / SECOND + 7 * key) % 60) {
        (Kind::Put | Kind::Delete, 15..) if mix.keys_rest || expires => Kind::Get,
        (Kind::Put, 10..) if mix.keys_rest && !expires => Kind::Delete,
        _ => kind,
    }
}
