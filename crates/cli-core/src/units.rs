//! Parses and prints sizes, durations, rates and lists: `512MiB`, `1h30m`, `20MiB/s`,
//! `a.example,b.example`.
//!
//! Flags and configuration keys share this grammar. A number may have a fraction (`1.5GiB`), and a
//! duration may combine units from largest to smallest (`1h30m`). Printed values are exact and
//! parse back to the same value. `ui::human` has the rounded formats for display.
//!
//! A duration that is far too short can delete data. The unit `M`, which many programs read as months,
//! is therefore refused everywhere, and [`with_unit`] also refuses a bare number.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::de::{self, Deserializer, Visitor};
use serde::{Deserialize, Serialize, Serializer};

/// A unit suffix and its multiplier.
type Unit = (&'static str, u64);

/// Size units, matched without regard to case. A single letter is a power of 1024.
const SIZES: &[Unit] = &[
    ("TiB", 1 << 40),
    ("GiB", 1 << 30),
    ("MiB", 1 << 20),
    ("KiB", 1 << 10),
    ("TB", 1_000_000_000_000),
    ("GB", 1_000_000_000),
    ("MB", 1_000_000),
    ("KB", 1000),
    ("T", 1 << 40),
    ("G", 1 << 30),
    ("M", 1 << 20),
    ("K", 1 << 10),
    ("B", 1),
];
/// The size units used for printing.
const SIZES_SHOWN: &[Unit] = &[
    ("TiB", 1 << 40),
    ("GiB", 1 << 30),
    ("MiB", 1 << 20),
    ("KiB", 1 << 10),
    ("B", 1),
];
const DAY: u64 = 86_400_000;
/// Duration units in milliseconds, largest first.
const TIMES: &[Unit] = &[
    ("d", DAY),
    ("h", 3_600_000),
    ("m", 60_000),
    ("s", 1000),
    ("ms", 1),
];
const COUNTS: &[Unit] = &[("k", 1000), ("M", 1_000_000), ("G", 1_000_000_000)];
const PER_SECOND: &str = "/s";

/// A number of bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bytes(pub u64);

/// Bytes per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ByteRate(pub u64);

/// Events per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rate(pub u64);

/// A duration in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Span(pub u64);

/// A time to live, in whole seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Seconds(pub u64);

impl Bytes {
    /// Returns the size as a `usize`, saturating.
    #[allow(clippy::len_without_is_empty, reason = "a size is not a collection")]
    pub fn len(self) -> usize {
        usize::try_from(self.0).unwrap_or(usize::MAX)
    }
}

impl From<Span> for Duration {
    fn from(span: Span) -> Self {
        Self::from_millis(span.0)
    }
}

/// Parses a leading decimal number, which may contain `_`. Returns its numerator, its denominator
/// (a power of ten) and the remaining text.
fn number(text: &str) -> Option<(u128, u128, &str)> {
    let end = text
        .find(|c: char| !(c.is_ascii_digit() || c == '_' || c == '.'))
        .unwrap_or(text.len());
    let (number, rest) = text.split_at(end);
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let is_valid = whole.starts_with(|c: char| c.is_ascii_digit())
        && number.ends_with(|c: char| c.is_ascii_digit());
    if !is_valid || fraction.len() > 9 {
        return None;
    }
    let digits = [whole, fraction].concat().replace('_', "");
    let tens = u32::try_from(fraction.len()).ok()?;
    Some((digits.parse().ok()?, 10_u128.pow(tens), rest.trim_start()))
}

fn times((digits, tens): (u128, u128), factor: u64) -> Option<u64> {
    u64::try_from(digits.checked_mul(factor.into())? / tens).ok()
}

/// Parses a number with at most one unit. Without a unit the multiplier is `plain`.
fn one_unit(text: &str, units: &[Unit], plain: u64) -> Option<u64> {
    let (digits, tens, unit) = number(text.trim())?;
    let factor = match unit {
        "" => plain,
        unit => {
            let known = units
                .iter()
                .find(|known| known.0.eq_ignore_ascii_case(unit));
            known?.1
        }
    };
    times((digits, tens), factor)
}

/// Parses a duration that must have a unit, unless it is zero. It is for periods that decide when data
/// is deleted, where a user may mean a bare number as days or as a count.
///
/// # Errors
/// A message for the user if `text` is a bare number, or is not a `T`.
pub fn with_unit<T: FromStr<Err = String>>(text: &str) -> Result<T, String> {
    if one_unit(text, &[], 1000).is_some_and(|millis| millis > 0) {
        let number = text.trim();
        return Err(format!(
            "{text:?} needs a unit; write {number}s for seconds, {number}h for hours or {number}d for days"
        ));
    }
    text.parse()
}

/// Refuses a duration with the unit `M`.
fn check_unambiguous(text: &str) -> Result<(), String> {
    let mut units = text.split(|c: char| !c.is_ascii_alphabetic());
    match units.any(|unit| unit == "M") {
        true => Err(format!(
            "{text:?} could mean minutes or months; write `m` for minutes, or use days, as in 30d"
        )),
        false => Ok(()),
    }
}

/// Parses a duration into milliseconds. A number without a unit is in seconds.
fn time(text: &str) -> Option<u64> {
    let text = text.trim();
    if let Some(seconds) = one_unit(text, &[], 1000) {
        return Some(seconds);
    }
    let (mut rest, mut units, mut sum) = (text, TIMES, 0_u64);
    while !rest.is_empty() {
        let (digits, tens, tail) = number(rest)?;
        let end = tail
            .find(|c: char| !c.is_ascii_alphabetic())
            .unwrap_or(tail.len());
        let (unit, tail) = tail.split_at(end);
        let at = units
            .iter()
            .position(|known| known.0.eq_ignore_ascii_case(unit))?;
        sum = sum.checked_add(times((digits, tens), units[at].1)?)?;
        (rest, units) = (tail.trim_start(), &units[at + 1..]);
    }
    (!text.is_empty()).then_some(sum)
}

/// Prints a value in the largest unit that divides it.
fn print(value: u64, units: &[Unit]) -> String {
    let fits = |(_, factor): &&Unit| value >= *factor && value.is_multiple_of(*factor);
    let (unit, factor) = units
        .iter()
        .find(fits)
        .unwrap_or(units.last().expect("units are listed above"));
    format!("{}{unit}", value / factor)
}

impl FromStr for Bytes {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || {
            format!(
                "{text:?} is not a size; use a number of bytes or a unit, as in 64KiB, 512MiB, \
                 1.5GiB or 2GB"
            )
        };
        one_unit(text, SIZES, 1).map(Self).ok_or_else(invalid)
    }
}

impl ByteRate {
    /// Returns the rate as the API takes it, which has another number than 0 for no limit.
    pub const fn or_unlimited(self) -> u64 {
        match self.0 {
            0 => ringwood_api::well_known::UNLIMITED_RATE,
            rate => rate,
        }
    }
}

impl FromStr for ByteRate {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || {
            format!(
                "{text:?} is not a rate; use bytes per second, as in 20MiB/s, or 0 for no limit"
            )
        };
        let size = text.trim();
        let size = size.strip_suffix(PER_SECOND).unwrap_or(size);
        one_unit(size, SIZES, 1).map(Self).ok_or_else(invalid)
    }
}

impl FromStr for Rate {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || {
            format!("{text:?} is not a rate; use a number per second, as in 500, 5k, 2M or 500/s")
        };
        let count = text.trim();
        let count = count.strip_suffix(PER_SECOND).unwrap_or(count);
        one_unit(count, COUNTS, 1).map(Self).ok_or_else(invalid)
    }
}

impl FromStr for Span {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || {
            format!("{text:?} is not a duration; use a form such as 500ms, 10s, 5m, 1h30m or 7d")
        };
        check_unambiguous(text)?;
        time(text).map(Self).ok_or_else(invalid)
    }
}

impl FromStr for Seconds {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = |why| format!("{text:?} {why}; use a form such as 90s, 1h30m or 7d");
        check_unambiguous(text)?;
        match time(text) {
            None => Err(invalid("is not a duration")),
            Some(ms) if !ms.is_multiple_of(1000) => {
                Err(invalid("is not a whole number of seconds"))
            }
            Some(ms) => Ok(Self(ms / 1000)),
        }
    }
}

impl fmt::Display for Bytes {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&print(self.0, SIZES_SHOWN))
    }
}

impl fmt::Display for ByteRate {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}{PER_SECOND}", Bytes(self.0))
    }
}

impl fmt::Display for Span {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&print(self.0, TIMES))
    }
}

/// Deserializes either a bare number or a string with a unit.
struct NumberOrText<T>(std::marker::PhantomData<T>);

impl<T: FromStr<Err = String>> Visitor<'_> for NumberOrText<T> {
    type Value = T;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a number, or text with a unit such as \"512MiB\" or \"10s\"")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<T, E> {
        text.parse().map_err(E::custom)
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<T, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<T, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_f64<E: de::Error>(self, number: f64) -> Result<T, E> {
        self.visit_str(&number.to_string())
    }
}

macro_rules! as_text {
    ($name:ident) => {
        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                deserializer.deserialize_any(NumberOrText(std::marker::PhantomData))
            }
        }
    };
}

as_text!(Bytes);
as_text!(ByteRate);
as_text!(Span);

/// A list of names, given as a list or as comma-separated text. `none` is the empty list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Names(pub Vec<String>);

const NO_NAMES: &str = "none";

impl FromStr for Names {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let names = text.split(',').map(str::trim);
        let names = names.filter(|name| !name.is_empty() && *name != NO_NAMES);
        Ok(Self(names.map(str::to_owned).collect()))
    }
}

impl Serialize for Names {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0.is_empty() {
            true => serializer.serialize_str(NO_NAMES),
            false => serializer.serialize_str(&self.0.join(",")),
        }
    }
}

impl<'de> Deserialize<'de> for Names {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(NamesVisitor)
    }
}

struct NamesVisitor;

impl<'de> Visitor<'de> for NamesVisitor {
    type Value = Names;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a list of names or a comma-separated string")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Names, E> {
        text.parse().map_err(E::custom)
    }

    fn visit_seq<A: de::SeqAccess<'de>>(self, mut list: A) -> Result<Names, A::Error> {
        let mut names = Vec::new();
        while let Some(name) = list.next_element()? {
            names.push(name);
        }
        Ok(Names(names))
    }
}

/// An optional string. `none` and the empty string mean that it is unset.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OptionalText(pub Option<String>);

impl OptionalText {
    /// Returns the string, or an empty one if it is unset.
    pub fn or_empty(&self) -> String {
        self.0.clone().unwrap_or_default()
    }
}

impl Serialize for OptionalText {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.0.as_deref().unwrap_or(NO_NAMES))
    }
}

impl<'de> Deserialize<'de> for OptionalText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        Ok(Self((text != NO_NAMES && !text.is_empty()).then_some(text)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_and_printed() {
        for (text, value) in [
            ("0", 0),
            ("7", 7),
            ("7B", 7),
            ("64KiB", 65_536),
            ("2 gib", 2 << 30),
            ("1_000", 1000),
            ("3MB", 3_000_000),
            ("1GB", 1_000_000_000),
            ("512k", 512 << 10),
            ("64M", 64 << 20),
            ("1.5GiB", 3 << 29),
            ("0.5K", 512),
            ("1TiB", 1 << 40),
        ] {
            assert_eq!(text.parse(), Ok(Bytes(value)), "{text}");
        }
        for bad in [
            "",
            "MiB",
            "-1",
            "+1",
            "1.",
            ".5K",
            "1..5K",
            "1TB1",
            "1 2",
            "1e3",
            "_1",
            "10s",
            "99999999999GiB",
            "0x10",
            "١",
        ] {
            let error = bad.parse::<Bytes>().unwrap_err();
            assert!(error.contains("512MiB"), "{bad}: {error}");
        }
        assert_eq!(Bytes(512 << 20).to_string(), "512MiB");
        assert_eq!(Bytes(1500).to_string(), "1500B");
        assert_eq!(Bytes(0).to_string(), "0B");
    }

    #[test]
    fn times_are_read_and_printed() {
        for (text, value) in [
            ("10s", 10_000),
            ("500ms", 500),
            ("2", 2000),
            ("0.25", 250),
            ("5m", 300_000),
            ("1h30m", 5_400_000),
            ("1h 30m 5s", 5_405_000),
            ("1.5h", 5_400_000),
            ("7d", 7 * DAY),
            ("1d1ms", DAY + 1),
            ("1H", 3_600_000),
        ] {
            assert_eq!(text.parse(), Ok(Span(value)), "{text}");
        }
        for bad in [
            "",
            "s",
            "-1s",
            "30m1h",
            "1h1h",
            "1h30",
            "1x",
            "10MiB",
            "99999999999999999d",
            "+5s",
        ] {
            let error = bad.parse::<Span>().unwrap_err();
            assert!(error.contains("1h30m"), "{bad}: {error}");
        }
        assert_eq!(Span(90_000).to_string(), "90s");
        assert_eq!(Span(600_000).to_string(), "10m");
        assert_eq!(Span(0).to_string(), "0ms");
        for shown in [0, 1, 90_000, 5_400_000, 7 * DAY] {
            assert_eq!(Span(shown).to_string().parse(), Ok(Span(shown)));
        }
    }

    #[test]
    fn ambiguous_durations_are_refused() {
        for text in ["6M", "6 M", "1h30M", "1M5s"] {
            assert!(text.parse::<Span>().unwrap_err().contains("months"));
            assert!(text.parse::<Seconds>().unwrap_err().contains("months"));
        }
        for text in ["3", " 30 ", "0.5", "1_000"] {
            let error = with_unit::<Span>(text).unwrap_err();
            assert!(error.contains("needs a unit"), "{text}: {error}");
        }
        for (text, millis) in [("0", 0), ("3s", 3000), ("6m", 360_000), ("5MS", 5)] {
            assert_eq!(with_unit(text), Ok(Span(millis)), "{text}");
        }
    }

    #[test]
    fn ttls_and_rates_are_parsed() {
        assert_eq!("1h30m".parse(), Ok(Seconds(5400)));
        assert_eq!("60".parse(), Ok(Seconds(60)));
        for bad in ["1500ms", "soon", "", "never"] {
            assert!(bad.parse::<Seconds>().is_err(), "{bad}");
        }
        for (text, value) in [
            ("500", 500),
            ("5k", 5000),
            ("2M/s", 2_000_000),
            ("1.5k", 1500),
        ] {
            assert_eq!(text.parse(), Ok(Rate(value)), "{text}");
        }
        assert_eq!("20MiB/s".parse(), Ok(ByteRate(20 << 20)));
        assert_eq!("0".parse(), Ok(ByteRate(0)));
        assert_eq!(ByteRate(20 << 20).to_string(), "20MiB/s");
        for bad in ["", "5KiB", "5/m", "/s", "fast"] {
            assert!(bad.parse::<Rate>().is_err(), "{bad}");
        }
    }
}
