//! Level target sizes, compaction debt, and the write backpressure derived from them.
//!
//! Level sizes are *dynamic*, as with RocksDB's `level_compaction_dynamic_level_bytes`. The targets
//! derive from the size of the bottom level: each higher level is smaller by the level ratio. L0 is
//! compacted directly into the *base level*, the highest level that is worth having. A small store
//! therefore has only L0 and L6, and overwritten data takes about a ninth of the space at any size.

use crate::compaction::plan::InProgress;
use crate::manifest::{BOTTOM, LEVELS, Version};
use crate::options::KeyspaceOptions;

/// The debt, in multiples of the base level's size, at which throttling starts and at which it is
/// strongest.
const DEBT_SLOW: u64 = 64;
const DEBT_SLOWEST: u64 = 256;
/// A level is added above the base level when that exceeds this multiple of one L0 compaction's
/// input. Any earlier, the new level would write as much as it saves and double the space used.
const BASE_STRETCH: u64 = 3;
/// The write rates, in bytes per second, of the weakest and the strongest throttling.
const FASTEST: f64 = (512 << 20) as f64;
const SLOWEST: f64 = (1 << 20) as f64;

/// The target and actual sizes of the levels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Shape {
    /// The level into which L0 is compacted. The levels between them are empty.
    pub(super) base: usize,
    targets: [u64; LEVELS],
    lens: [u64; LEVELS],
}

impl Shape {
    pub(super) fn of(version: &Version, options: &KeyspaceOptions) -> Self {
        let lens: [u64; LEVELS] = std::array::from_fn(|level| version.level_len(level));
        let ratio = u64::from(options.level_ratio);
        let base_max = base_len(options);
        let highest_used = (1..=BOTTOM).find(|&level| lens[level] > 0);
        let mut base = BOTTOM;
        let mut len = lens[1..].iter().copied().max().unwrap_or_default();
        // A level that has tables cannot be skipped, however small it is.
        while base > highest_used.unwrap_or(BOTTOM) {
            base -= 1;
            len /= ratio;
        }
        while base > 1 && len / BASE_STRETCH > base_max {
            base -= 1;
            len /= ratio;
        }
        let mut targets = [0; LEVELS];
        let mut target = len.clamp(base_max / ratio, base_max.saturating_mul(BASE_STRETCH));
        for level_target in &mut targets[base..] {
            *level_target = target.max(base_max);
            target = target.saturating_mul(ratio);
        }
        Self {
            base,
            targets,
            lens,
        }
    }

    /// A level's size relative to its target, excluding tables that are being compacted. A score of
    /// 1 or more calls for a compaction.
    pub(super) fn score(
        &self,
        level: usize,
        version: &Version,
        options: &KeyspaceOptions,
        running: &InProgress,
    ) -> f64 {
        let len = self.lens[level].saturating_sub(running.leaving(level)) as f64;
        if level > 0 {
            return len / self.targets[level] as f64;
        }
        let sublevels = version.sublevels().iter();
        let waiting = sublevels.filter(|run| {
            let mut tables = run.tables().iter();
            tables.any(|table| !running.is_busy(table))
        });
        let depth = waiting.count() as f64 / options.l0_trigger as f64;
        depth.max(len / base_len(options) as f64)
    }

    /// The bytes that must be rewritten to bring every level within its target.
    fn debt(&self, version: &Version, options: &KeyspaceOptions) -> u64 {
        let l0_is_due =
            version.sublevels().len() >= options.l0_trigger || self.lens[0] > base_len(options);
        let (mut debt, mut arriving) = (0, 0);
        if l0_is_due {
            arriving = self.lens[0];
            debt = arriving + self.lens[self.base];
        }
        for level in self.base..BOTTOM {
            let len = self.lens[level] + arriving;
            let excess = len.saturating_sub(self.targets[level]);
            // Each byte that moves down is rewritten together with the bytes that it overlaps.
            let at_most = excess.saturating_mul(options.level_ratio.into());
            let overlap = u128::from(excess) * u128::from(self.lens[level + 1]);
            let overlap = u64::try_from(overlap / u128::from(len.max(1)));
            debt += excess + overlap.map_or(at_most, |overlap| overlap.min(at_most));
            arriving = excess;
        }
        debt
    }
}

/// The minimum target size of the base level. It equals the input of one L0 compaction, so
/// rewriting the level costs no more than writing the new data.
fn base_len(options: &KeyspaceOptions) -> u64 {
    options.table_len.saturating_mul(options.l0_trigger as u64)
}

/// The level into which L0 is compacted.
pub(crate) fn base_level(version: &Version, options: &KeyspaceOptions) -> usize {
    Shape::of(version, options).base
}

/// The bytes that must be rewritten to bring every level within its target.
pub(crate) fn debt(version: &Version, options: &KeyspaceOptions) -> u64 {
    Shape::of(version, options).debt(version, options)
}

/// The backpressure that a keyspace needs for compaction to keep up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WritePressure {
    /// No limit.
    None,
    /// Limit all writers together to this rate.
    Delay { bytes_per_second: u64 },
    /// Stall writes until compaction has caught up.
    Stop,
}

/// Computes the backpressure for a version.
///
/// The rate falls exponentially with the number of sublevels and with the debt, from far above any
/// disk's throughput to almost zero. Writes settle at the rate that the disk can sustain instead of
/// alternating between full speed and a stall.
pub(crate) fn pressure(version: &Version, options: &KeyspaceOptions) -> WritePressure {
    let sublevels = version.sublevels().len();
    if sublevels >= options.l0_stop {
        return WritePressure::Stop;
    }
    // With the defaults, this is two sublevels more than L0 accumulates under load.
    let slow_from = options.l0_trigger.midpoint(options.l0_stop);
    let by_sublevels = part_of_way(sublevels as u64, slow_from as u64, options.l0_stop as u64);
    let unit = base_len(options);
    let by_debt = part_of_way(
        debt(version, options),
        unit.saturating_mul(DEBT_SLOW),
        unit.saturating_mul(DEBT_SLOWEST),
    );
    // No delay lets compactions pay a debt that a damaged table causes.
    let is_blocked = by_debt > 0.0 && version.tables().any(|(_, table)| table.is_damaged());
    let pressed = if is_blocked {
        by_sublevels
    } else {
        by_sublevels.max(by_debt)
    };
    if pressed <= 0.0 {
        return WritePressure::None;
    }
    let rate = FASTEST * (SLOWEST / FASTEST).powf(pressed);
    #[allow(clippy::cast_possible_truncation)] // it lies between SLOWEST and FASTEST
    let bytes_per_second = rate as u64;
    WritePressure::Delay { bytes_per_second }
}

/// The position of `at` between `from` and `to`, clamped to the range 0 to 1.
fn part_of_way(at: u64, from: u64, to: u64) -> f64 {
    let way = (to - from).max(1) as f64;
    (at.saturating_sub(from) as f64 / way).min(1.0)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::manifest::testing::table;

    fn options() -> KeyspaceOptions {
        KeyspaceOptions {
            table_len: 1000,
            l0_trigger: 4,
            l0_stop: 24,
            level_ratio: 10,
            ..KeyspaceOptions::default()
        }
    }

    /// `tables` of 1000 bytes each at a level.
    fn filled(levels: &[(usize, u32)]) -> Version {
        let mut number = 0;
        let mut tables = Vec::new();
        for &(level, count) in levels {
            for key in 0..count {
                number += 1;
                // Those of L0 overlap all.
                let (from, to) = if level == 0 {
                    (0, u32::MAX)
                } else {
                    (key, key)
                };
                tables.push((level, table(number, [from, to], [number, number])));
            }
        }
        Version::load(tables.iter().map(|(level, t)| (*level, Arc::clone(t)))).unwrap()
    }

    #[test]
    fn the_base_level_rises_as_the_lowest_level_grows() {
        let base = |levels: &[_]| Shape::of(&filled(levels), &options()).base;
        assert_eq!(base(&[]), 6);
        assert_eq!(base(&[(6, 12)]), 6);
        assert_eq!(base(&[(6, 13)]), 5);
        assert_eq!(base(&[(6, 120)]), 5);
        assert_eq!(base(&[(6, 121)]), 4);
        assert_eq!(base(&[(6, 1201)]), 3);
        assert_eq!(
            base(&[(4, 1), (6, 4)]),
            4,
            "a level in use is not passed by"
        );
    }

    #[test]
    fn targets_grow_by_the_ratio_down_to_the_lowest_level() {
        let shape = Shape::of(&filled(&[(4, 4), (5, 35), (6, 350)]), &options());
        assert_eq!(shape.base, 4);
        assert_eq!(shape.targets, [0, 0, 0, 0, 4_000, 35_000, 350_000]);
    }

    #[test]
    fn debt_is_nothing_in_shape_and_grows_with_what_is_out_of_it() {
        let debt = |levels: &[_]| debt(&filled(levels), &options());
        assert_eq!(debt(&[(0, 3), (5, 4), (6, 40)]), 0);
        assert_eq!(debt(&[(0, 4), (6, 4)]), 4_000 + 4_000);
        // Four too many, each to be written with the four it overlaps below.
        assert_eq!(debt(&[(5, 8), (6, 32)]), 4_000 * (1 + 4));
        assert!(debt(&[(0, 9), (5, 8), (6, 32)]) > debt(&[(0, 8), (5, 8), (6, 32)]));
    }

    #[test]
    fn pressure_grows_smoothly_until_writes_stop() {
        let pressure = |sublevels| pressure(&filled(&[(0, sublevels)]), &options());
        assert_eq!(pressure(14), WritePressure::None);
        assert_eq!(pressure(24), WritePressure::Stop);
        let mut last = 512 << 20;
        for sublevels in 15..24 {
            let WritePressure::Delay { bytes_per_second } = pressure(sublevels) else {
                panic!("{sublevels} sublevels");
            };
            let step = last as f64 / bytes_per_second as f64;
            assert!((1.2..2.0).contains(&step), "{sublevels} sublevels: {step}");
            last = bytes_per_second;
        }
        assert!(last < 4 << 20);
    }
}
