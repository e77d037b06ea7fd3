//! The valid range of every numeric configuration key.
//!
//! A value outside its range is an error, with one exception. Release 0.1.0 had no range for some
//! keys, and a configuration that worked there must keep starting. Such values are clamped to the
//! nearest bound, with a warning. Values that never gave a working server, such as a connection
//! limit of 0, remain errors.

use std::fmt;
use std::ops::RangeInclusive;

use ringwood_cli_core::units::{ByteRate, Bytes, Span};
use ringwood_node::NodeConfig;

use super::schema::Raw;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const TIB: u64 = 1 << 40;
const SECOND: u64 = 1000;
const DAY: u64 = 86_400 * SECOND;
const MILLION: u64 = 1_000_000;
/// The engine's limit of 16 MiB, less the header that the node stores with each value.
const VALUE_LEN_MAX: u64 = 16_776_933;
/// The largest number of partitions for which a snapshot of the topology fits in one stored value.
pub(super) const PARTITIONS_MAX: u32 = 16_384;

/// A numeric key with its value and its range. It displays as the range.
pub(super) struct Number<'a> {
    pub(super) key: &'static str,
    value: &'a mut dyn Quantity,
    range: RangeInclusive<u64>,
    /// Whether 0 is also valid, and disables the feature.
    zero_disables: bool,
    /// The values that are clamped to `range` instead of being rejected.
    tolerated: Option<RangeInclusive<u64>>,
}

/// Returns all numeric keys of a configuration.
#[rustfmt::skip] // One row for each key.
pub(super) fn numbers(raw: &mut Raw) -> Vec<Number<'_>> {
    const ANY: RangeInclusive<u64> = 0..=u64::MAX;
    const POSITIVE: RangeInclusive<u64> = 1..=u64::MAX;
    let Raw { grace, threads, audit, cluster, resp, storage: s, limits: l, tracing: t, .. } = raw;
    vec![
        key("grace", grace, 0..=DAY).clamps(ANY),
        key("threads", threads, 0..=1024),
        key("audit.rotate_size", &mut audit.rotate_size, 4 * KIB..=TIB).or_zero(),
        key("audit.keep_files", &mut audit.keep_files, 1..=MILLION).or_zero(),
        key("tracing.slow_threshold", &mut t.slow_threshold, 0..=DAY),
        key("tracing.slow_log_entries", &mut t.slow_log_entries, 0..=10_000),
        key("tracing.sample_one_in", &mut t.sample_one_in, 0..=MILLION),
        key("cluster.bootstrap_expect", &mut cluster.bootstrap_expect, 0..=1000),
        key("cluster.partitions", &mut cluster.partitions, 1..=PARTITIONS_MAX.into()).or_zero(),
        key("cluster.merge_after", &mut cluster.merge_after, SECOND..=365 * DAY).or_zero(),
        key("cluster.weight", &mut cluster.weight, 1..=MILLION),
        key("storage.memory_budget", &mut s.memory_budget, MIB..=TIB).clamps(MIB..=u64::MAX),
        key("storage.check_interval", &mut s.check_interval, SECOND..=365 * DAY).or_zero(),
        key("storage.memtable_len", &mut s.memtable_len, 256 * KIB..=2 * GIB).or_zero(),
        key("storage.background_threads", &mut s.background_threads, 1..=256).clamps(ANY),
        key("storage.background_rate", &mut s.background_rate, 64 * KIB..=TIB)
            .or_zero().clamps(ANY),
        key("storage.encryption_rewrite_rate", &mut s.encryption_rewrite_rate, 64 * KIB..=TIB)
            .or_zero(),
        key("storage.block_len", &mut s.block_len, KIB..=64 * KIB),
        key("storage.filter_bits_per_key", &mut s.filter_bits_per_key, 0..=32),
        key("storage.table_len", &mut s.table_len, 4 * KIB..=GIB).clamps(4 * KIB..=u64::MAX),
        key("storage.separate_values_from", &mut s.separate_values_from, 64..=16 * MIB).or_zero(),
        key("storage.value_garbage_percent", &mut s.value_garbage_percent, 1..=60),
        key("storage.log_segment_len", &mut s.log_segment_len, 16 * KIB..=GIB),
        key("storage.open_tables_max", &mut s.open_tables_max, 16..=MILLION).clamps(16..=u64::MAX),
        key("storage.clock_leap_max", &mut s.clock_leap_max, SECOND..=36_500 * DAY),
        key("storage.chunk_reclaim_delay", &mut s.chunk_reclaim_delay, SECOND..=30 * DAY),
        key("limits.value_len", &mut l.value_len, 1..=VALUE_LEN_MAX).clamps(0..=VALUE_LEN_MAX),
        key("limits.object_len", &mut l.object_len, 1..=TIB),
        key("limits.batch_len", &mut l.batch_len, 4 * KIB..=GIB).clamps(ANY),
        key("limits.batch_items", &mut l.batch_items, 1..=MILLION).clamps(POSITIVE),
        key("limits.page_items", &mut l.page_items, 1..=MILLION).clamps(POSITIVE),
        key("limits.namespaces", &mut l.namespaces, 1..=MILLION),
        key("limits.connections", &mut l.connections, 1..=MILLION).clamps(POSITIVE),
        key("limits.requests", &mut l.requests, 1..=MILLION).clamps(POSITIVE),
        key("limits.body_bytes", &mut l.body_bytes, 64 * KIB..=4 * GIB).clamps(ANY),
        key("limits.answer_bytes", &mut l.answer_bytes, 64 * KIB..=4 * GIB),
        key("limits.script_bytes", &mut l.script_bytes, 0..=GIB),
        key("limits.command_bytes", &mut l.command_bytes, 4 * MIB..=64 * GIB),
        key("limits.http2_bytes", &mut l.http2_bytes, 64 * KIB..=4 * GIB),
        key("limits.request_timeout", &mut l.request_timeout, 100..=DAY).clamps(POSITIVE),
        key("limits.idle_timeout", &mut l.idle_timeout, SECOND..=DAY).clamps(POSITIVE),
        key("resp.tracking_lag", &mut resp.tracking_lag, 500..=60 * SECOND),
    ]
}

/// Clamps all tolerated values. Returns each changed key with a description of the change.
pub(super) fn clamp(raw: &mut Raw) -> Vec<(&'static str, String)> {
    let mut changes: Vec<_> = numbers(raw)
        .iter_mut()
        .filter_map(|number| Some((number.key, number.clamp()?)))
        .collect();
    changes.extend(clamp_value_len(raw).map(|change| ("limits.value_len", change)));
    changes
}

/// Lowers `limits.value_len` to the largest value that fits in the configured log segments.
fn clamp_value_len(raw: &mut Raw) -> Option<String> {
    let (given, segment) = (raw.limits.value_len, raw.storage.log_segment_len);
    let mut node = NodeConfig::new(&raw.data_dir);
    node.engine.log_segment_len = segment.0;
    let largest = Bytes(node.value_len_greatest() as u64);
    if given.0 <= largest.0 || given.0 > VALUE_LEN_MAX {
        return None;
    }
    raw.limits.value_len = largest;
    Some(format!(
        "{given} is too large, because a value and its key must fit in half a log segment and \
         storage.log_segment_len is {segment}; using {largest}"
    ))
}

fn key<'a>(
    key: &'static str,
    value: &'a mut dyn Quantity,
    range: RangeInclusive<u64>,
) -> Number<'a> {
    Number {
        key,
        value,
        range,
        zero_disables: false,
        tolerated: None,
    }
}

impl Number<'_> {
    fn or_zero(mut self) -> Self {
        self.zero_disables = true;
        self
    }

    fn clamps(mut self, tolerated: RangeInclusive<u64>) -> Self {
        self.tolerated = Some(tolerated);
        self
    }

    pub(super) fn is_valid(&self) -> bool {
        let value = self.value.get();
        self.range.contains(&value) || (self.zero_disables && value == 0)
    }

    /// Moves a tolerated value into the range, and describes the change.
    fn clamp(&mut self) -> Option<String> {
        let given = self.value.get();
        if self.is_valid() || !self.tolerated.as_ref()?.contains(&given) {
            return None;
        }
        let used = given.clamp(*self.range.start(), *self.range.end());
        self.value.set(used);
        let (given, used) = (self.value.format(given), self.value.format(used));
        Some(format!("{given} is out of range ({self}); using {used}"))
    }
}

impl fmt::Display for Number<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.zero_disables {
            out.write_str("0, or ")?;
        }
        let [min, max] = [self.range.start(), self.range.end()].map(|&n| self.value.format(n));
        write!(out, "{min} to {max}")
    }
}

/// A count, size, rate or duration, viewed as a `u64` in its base unit.
trait Quantity {
    fn get(&self) -> u64;
    fn set(&mut self, value: u64);
    /// Formats a number with the unit of this type.
    fn format(&self, value: u64) -> String;
}

macro_rules! quantities {
    (counts: $($count:ty),*; with_units: $($unit:ident),*) => {
        $(impl Quantity for $count {
            fn get(&self) -> u64 {
                *self as u64
            }

            fn set(&mut self, value: u64) {
                *self = value.try_into().unwrap_or(Self::MAX);
            }

            fn format(&self, value: u64) -> String {
                value.to_string()
            }
        })*
        $(impl Quantity for $unit {
            fn get(&self) -> u64 {
                self.0
            }

            fn set(&mut self, value: u64) {
                self.0 = value;
            }

            fn format(&self, value: u64) -> String {
                Self(value).to_string()
            }
        })*
    };
}

quantities!(counts: u8, u32, usize; with_units: Bytes, ByteRate, Span);
