//! [`PastTime`]: a time as a client writes it. The server parses it for all protocols and SDKs.

use std::str::FromStr;
use std::time::UNIX_EPOCH;

use ringwood_api::error::Code;
use ringwood_env::UnixMillis;

use crate::error::{Result, ServiceError};

/// A smaller number is probably in seconds, or is a duration without a unit.
const UNIX_MILLIS_MIN: u64 = 100_000_000_000;
/// How far the present may be ahead of the time that a majority has reached. A leader waits for such a time.
const CLOCK_LEAD_MS: u64 = 500;
/// The largest disagreement of the clocks at which a duration still has a meaning.
const UNCERTAINTY_MAX_MS: u64 = 5000;

/// A time in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PastTime {
    /// An absolute time.
    At(UnixMillis),
    /// A number of milliseconds before the request.
    Ago(u64),
}

impl PastTime {
    /// Counts a duration back from the time of the majority, which lies between `reached` and `latest`.
    ///
    /// # Errors
    /// `UNAVAILABLE` for a duration, if the clocks of the nodes disagree.
    pub fn resolve(self, reached: UnixMillis, latest: UnixMillis) -> Result<UnixMillis> {
        match self {
            Self::At(time) => Ok(time),
            Self::Ago(_) if latest > reached + UNCERTAINTY_MAX_MS => {
                let detail = "the request needs the present time, but no majority of the nodes agrees on it; \
                              start the nodes that are down, or correct their clocks";
                Err(ServiceError::new(Code::Unavailable, detail))
            }
            Self::Ago(millis) => Ok(latest.min(reached + CLOCK_LEAD_MS).saturating_sub(millis)),
        }
    }

    /// Returns whether a request with this time may continue one that has resolved to `time`.
    pub(super) fn may_mean(self, time: UnixMillis) -> bool {
        matches!(self, Self::Ago(_)) || self == Self::At(time)
    }
}

impl FromStr for PastTime {
    type Err = ServiceError;

    fn from_str(text: &str) -> Result<Self> {
        let text = text.trim();
        let parsed = match text.parse::<u64>() {
            Ok(millis) => (millis >= UNIX_MILLIS_MIN).then_some(Self::At(millis)),
            Err(_) => ago(text)
                .map(Self::Ago)
                .or_else(|| date(text).map(Self::At)),
        };
        parsed.ok_or_else(|| {
            let detail = format!(
                "{:?} is not a valid time; use a duration ago such as 10m, a date and time with its \
                 zone such as 2027-01-31T09:30:00Z or 2027-01-31T10:30+01:00, or Unix milliseconds",
                &text[..text.floor_char_boundary(64)]
            );
            ServiceError::new(Code::ParameterInvalid, detail)
        })
    }
}

fn ago(text: &str) -> Option<u64> {
    // The library reads `M` as months, but the user may mean minutes.
    let mut units = text.split(|c: char| !c.is_ascii_alphabetic());
    if units.any(|unit| unit == "M") {
        return None;
    }
    let span = text.strip_suffix(" ago").or(text.strip_prefix('-'));
    let span = humantime::parse_duration(span.unwrap_or(text)).ok()?;
    span.as_millis().try_into().ok()
}

/// Parses RFC 3339. It also accepts spaces between the parts, and a time without seconds. It requires
/// the zone, because a wrong guess would revert hours of good writes.
fn date(text: &str) -> Option<UnixMillis> {
    let text = text.to_ascii_uppercase();
    let (day, rest) = text.split_once(['T', ' '])?;
    let (clock, zone) = rest.split_at(rest.find(['Z', 'U', '+', '-', ' '])?);
    let seconds = if clock.len() == 5 { ":00" } else { "" };
    let local = format!("{day}T{}{seconds}Z", clock.replace(',', "."));
    let local = humantime::parse_rfc3339(Some(&local).filter(|text| text.is_ascii())?).ok()?;
    let local = u64::try_from(local.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok()?;
    let zone = zone.trim_start();
    match zone.strip_prefix('-') {
        _ if matches!(zone, "Z" | "UTC") => Some(local),
        Some(west) => Some(local + offset(west)?),
        // In a query string, an unescaped plus sign arrives as a space.
        None => local.checked_sub(offset(zone.strip_prefix('+').unwrap_or(zone))?),
    }
}

/// Converts `HH`, `HHMM` or `HH:MM` to milliseconds.
fn offset(text: &str) -> Option<u64> {
    let number = |digits: &str, limit: u64| {
        let is_valid = digits.len() == 2 && !digits.starts_with('+');
        let number = digits.parse::<u64>().ok();
        number.filter(|&number| is_valid && number < limit)
    };
    let (hours, rest) = text.split_at_checked(2)?;
    let minutes = match rest {
        "" => 0,
        _ => number(rest.strip_prefix(':').unwrap_or(rest), 60)?,
    };
    Some((number(hours, 24)? * 60 + minutes) * 60_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_needs_clocks_that_agree() {
        const NOW: u64 = 1_767_225_600_000;
        assert_eq!(PastTime::Ago(7).resolve(NOW - 20, NOW).unwrap(), NOW - 7);
        for reached in [0, NOW - 3_600_000] {
            PastTime::Ago(7).resolve(reached, NOW).unwrap_err();
            assert_eq!(PastTime::At(7).resolve(reached, NOW).unwrap(), 7);
        }
    }

    #[test]
    fn common_spellings_are_accepted_and_ambiguous_ones_are_not() {
        let check = |texts: &str, expected| {
            for text in texts.split('|') {
                assert_eq!(text.parse::<PastTime>().ok(), expected, "{text}");
            }
        };
        check("10M|10M ago|-1h10M", None);
        check(
            "2026-01-01T00:00:00Z|2026-01-01t00:00z|2026-01-01 00:00 UTC|2026-01-01T05:30:00+05:30|\
             2026-01-01T01:00:00 01:00|2025-12-31 19:00:00 -0500|2026-01-01 02:00+02|1767225600000",
            Some(PastTime::At(1_767_225_600_000)),
        );
        check(
            "2026-01-01T00:00:00.25Z|2026-01-01T00:00:00,250999999+00:00",
            Some(PastTime::At(1_767_225_600_250)),
        );
        check(
            "90m|1h30m|-90m|90 minutes ago|5400000ms",
            Some(PastTime::Ago(5_400_000)),
        );
        check(
            "|0|600|1767225600|09:30|2026-01-01|2026-01-01T00:00:00|2026-02-30T00:00Z|+10m|\
             2026-01-01 09:30 PM|2026-01-01T00:00+24:00|2026-01-01T00:00+1é|2026-01-01T00:00:00.éZ|\
             1970-01-01T00:00+01|99999999999999999999s",
            None,
        );
    }
}
