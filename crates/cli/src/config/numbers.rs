//! What each number of a configuration may be: beyond that a server does not come up, or does nothing of what it is
//! there for.

use std::fmt;

use super::raw::Raw;
use crate::config::units::{ByteRate, Bytes, Span};

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const SECOND: u64 = 1000;
const DAY: u64 = 86_400 * SECOND;

/// A number, and what it may be.
pub(super) struct Number {
    pub(super) key: &'static str,
    value: u64,
    least: u64,
    most: u64,
    /// Whether 0 may be said too, and stands for no limit.
    has_none: bool,
    show: fn(u64) -> String,
}

impl Number {
    pub(super) fn is_possible(&self) -> bool {
        (self.least..=self.most).contains(&self.value) || (self.has_none && self.value == 0)
    }
}

/// Says what is possible.
impl fmt::Display for Number {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.has_none {
            out.write_str("0, or ")?;
        }
        let show = self.show;
        write!(out, "{} to {}", show(self.least), show(self.most))
    }
}

/// All of them.
pub(super) fn numbers(raw: &Raw) -> Vec<Number> {
    let of = |show: fn(u64) -> String| {
        move |key, value, least, most| Number {
            key,
            value,
            least,
            most,
            has_none: false,
            show,
        }
    };
    let count = of(|count| count.to_string());
    let size = of(|bytes| Bytes(bytes).to_string());
    let time = of(|millis| Span(millis).to_string());
    let rate = of(|bytes| ByteRate(bytes).to_string());
    let (storage, limits) = (&raw.storage, &raw.limits);
    vec![
        time("grace", raw.grace.0, 0, DAY),
        count("cluster.weight", raw.cluster.weight.into(), 1, 1_000_000),
        size(
            "storage.memory_budget",
            storage.memory_budget.0,
            MIB,
            1024 * GIB,
        ),
        count(
            "storage.background_threads",
            storage.background_threads as u64,
            1,
            256,
        ),
        Number {
            has_none: true,
            ..rate(
                "storage.background_rate",
                storage.background_rate.0,
                64 * KIB,
                1024 * GIB,
            )
        },
        size("storage.block_len", storage.block_len.0, KIB, 64 * KIB),
        count(
            "storage.filter_bits_per_key",
            storage.filter_bits_per_key.into(),
            0,
            32,
        ),
        size("storage.table_len", storage.table_len.0, 4 * KIB, GIB),
        Number {
            has_none: true,
            ..size(
                "storage.separate_values_from",
                storage.separate_values_from.0,
                64,
                16 * MIB,
            )
        },
        count(
            "storage.value_garbage_percent",
            storage.value_garbage_percent.into(),
            1,
            60,
        ),
        size(
            "storage.log_segment_len",
            storage.log_segment_len.0,
            16 * KIB,
            GIB,
        ),
        count(
            "storage.open_tables_max",
            storage.open_tables_max as u64,
            16,
            1_000_000,
        ),
        time(
            "storage.clock_leap_max",
            storage.clock_leap_max.0,
            SECOND,
            36_500 * DAY,
        ),
        size("limits.value_len", limits.value_len.0, 1, 16_776_933),
        size("limits.batch_len", limits.batch_len.0, 4 * KIB, GIB),
        count(
            "limits.batch_items",
            limits.batch_items as u64,
            1,
            1_000_000,
        ),
        count("limits.page_items", limits.page_items as u64, 1, 1_000_000),
        count("limits.namespaces", limits.namespaces as u64, 1, 1_000_000),
        count(
            "limits.connections",
            limits.connections as u64,
            1,
            1_000_000,
        ),
        count("limits.requests", limits.requests as u64, 1, 1_000_000),
        size("limits.body_bytes", limits.body_bytes.0, 64 * KIB, 4 * GIB),
        size(
            "limits.answer_bytes",
            limits.answer_bytes.0,
            64 * KIB,
            4 * GIB,
        ),
        time("limits.request_timeout", limits.request_timeout.0, 100, DAY),
        time("limits.idle_timeout", limits.idle_timeout.0, SECOND, DAY),
    ]
}
