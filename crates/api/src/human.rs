//! Formats numbers for display: `1.3 GiB`, `1,203,332`, `64 µs`, `3 h 12 min`.

use std::time::Duration;

use crate::json::{NamespaceReply, NamespaceRole, RegionRow};

/// Describes the role of a namespace with the lag of a standby, or returns `None` for a primary.
pub fn role(namespace: &NamespaceReply) -> Option<String> {
    let state = match &namespace.role {
        NamespaceRole::Primary => return None,
        NamespaceRole::Stopped { .. } => return Some("writes stopped".to_owned()),
        NamespaceRole::Standby(source) if source.is_loading => "loading",
        NamespaceRole::Standby(_) => "standby",
    };
    let time = |ms| duration(Duration::from_secs(ms / 1000));
    let progress = namespace.progress.as_ref();
    Some(match progress.map(|one| (one.lag_ms, one.age_ms)) {
        Some((Some(lag), _)) => format!("{state} (lag {})", time(lag)),
        Some((None, Some(age))) => format!("{state} (last progress {} ago)", time(age)),
        _ => format!("{state} (lag unknown)"),
    })
}

/// Formats a size in binary units, with one decimal below 100.
pub fn bytes(bytes: u64) -> String {
    const UNITS: [&str; 6] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
    let mut unit = 0;
    let mut rest = lossy(bytes);
    // A value that would round to 1024 moves to the next unit.
    while rest >= 1023.5 && unit + 1 < UNITS.len() {
        rest /= 1024.0;
        unit += 1;
    }
    if unit == 0 || rest >= 99.95 {
        format!("{rest:.0} {}", UNITS[unit])
    } else {
        format!("{rest:.1} {}", UNITS[unit])
    }
}

/// Formats a count with thousands separators.
pub fn count(count: u64) -> String {
    let digits = count.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats a rate, with one decimal below 10.
pub fn rate(per_second: f64) -> String {
    if per_second > 0.0 && per_second < 9.95 {
        format!("{per_second:.1}")
    } else {
        count(round(per_second))
    }
}

/// Formats a latency in µs, ms or s.
pub fn latency(seconds: f64) -> String {
    let us = seconds * 1e6;
    match us {
        us if us < 999.5 => format!("{us:.0} µs"),
        us if us < 9_950.0 => format!("{:.1} ms", us / 1e3),
        us if us < 999_500.0 => format!("{:.0} ms", us / 1e3),
        us if us < 9_950_000.0 => format!("{:.1} s", us / 1e6),
        us => format!("{:.0} s", us / 1e6),
    }
}

/// Formats a duration in its two largest units.
pub fn duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let (minutes, hours, days) = (seconds / 60, seconds / 3600, seconds / 86_400);
    match () {
        () if seconds < 60 => format!("{seconds} s"),
        () if minutes < 60 => format!("{minutes} min {} s", seconds % 60),
        () if hours < 24 => format!("{hours} h {} min", minutes % 60),
        () => format!("{days} d {} h", hours % 24),
    }
}

/// Formats Unix milliseconds as a UTC date and time, to the minute.
pub fn timestamp(unix_ms: u64) -> String {
    let minutes = unix_ms / 60_000;
    let (year, month, day) = date(minutes / 1440);
    format!(
        "{year}-{month:02}-{day:02} {:02}:{:02} UTC",
        minutes / 60 % 24,
        minutes % 60
    )
}

/// Formats Unix milliseconds as in RFC 3339, without rounding.
pub fn exact_time(unix_ms: u64) -> String {
    let seconds = unix_ms / 1000;
    let (year, month, day) = date(seconds / 86_400);
    format!(
        "{year}-{month:02}-{day:02}T{:02}:{:02}:{:02}.{:03}Z",
        seconds / 3600 % 24,
        seconds / 60 % 60,
        seconds % 60,
        unix_ms % 1000
    )
}

/// Converts days since the Unix epoch to year, month and day (Hinnant, "chrono-Compatible Low-Level
/// Date Algorithms").
fn date(days: u64) -> (u64, u64, u64) {
    let days = days + 719_468;
    let (era, day_of_era) = (days / 146_097, days % 146_097);
    let year_of_era =
        (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * from_march + 2) / 5 + 1;
    let month = if from_march < 10 {
        from_march + 3
    } else {
        from_march - 9
    };
    let year = year_of_era + era * 400 + u64::from(month <= 2);
    (year, month, day)
}

/// Formats a ratio as `98.2 %`, or as a dash if the total is zero.
pub fn percent(part: f64, total: f64) -> String {
    if total <= 0.0 {
        return "–".to_owned();
    }
    format!("{:.1} %", part / total * 100.0)
}

#[expect(
    clippy::cast_precision_loss,
    reason = "only a few digits are displayed"
)]
fn lossy(number: u64) -> f64 {
    number as f64
}

/// Rounds to the nearest integer. Negative numbers become 0.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "float-to-integer casts saturate"
)]
pub fn round(number: f64) -> u64 {
    number.round() as u64
}

/// Formats the replication lag of a region. An unknown lag never looks like a small one.
pub fn lag(region: &RegionRow) -> String {
    match (region.lag_seconds, region.reported_lag_seconds) {
        _ if region.replicas == 0 => "-".to_owned(),
        (Some(lag), _) => format!("{lag:.1} s"),
        (None, lag) if lag >= 1.0 => format!("at least {lag:.1} s"),
        (None, _) => "unknown".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_short() {
        for (number, text) in [
            (0, "0 B"),
            (1000, "1000 B"),
            (1023, "1023 B"),
            (1024, "1.0 KiB"),
            (150 << 20, "150 MiB"),
            ((1 << 20) - 1, "1.0 MiB"),
            (1_400_000_000, "1.3 GiB"),
            (u64::MAX, "16384 PiB"),
        ] {
            assert_eq!(bytes(number), text);
        }
        for (number, text) in [
            (0, "0"),
            (999, "999"),
            (1000, "1,000"),
            (1_203_332, "1,203,332"),
        ] {
            assert_eq!(count(number), text);
        }
        assert_eq!(rate(0.0), "0");
        assert_eq!(rate(4.25), "4.2");
        assert_eq!(rate(12_345.6), "12,346");
        for (seconds, text) in [
            (0.000_064, "64 µs"),
            (0.0012, "1.2 ms"),
            (0.042, "42 ms"),
            (0.9997, "1.0 s"),
            (8.4, "8.4 s"),
            (120.0, "120 s"),
        ] {
            assert_eq!(latency(seconds), text);
        }
        for (seconds, text) in [
            (59, "59 s"),
            (61, "1 min 1 s"),
            (11_520, "3 h 12 min"),
            (90_000, "1 d 1 h"),
        ] {
            assert_eq!(duration(Duration::from_secs(seconds)), text);
        }
        assert_eq!(percent(1.0, 3.0), "33.3 %");
        assert_eq!(percent(0.0, 0.0), "–");
    }

    #[test]
    fn timestamps_are_formatted_in_utc() {
        assert_eq!(exact_time(1_767_225_598_007), "2025-12-31T23:59:58.007Z");
        assert_eq!(timestamp(0), "1970-01-01 00:00 UTC");
        assert_eq!(timestamp(951_782_400_000), "2000-02-29 00:00 UTC");
        assert_eq!(timestamp(1_767_225_599_000), "2025-12-31 23:59 UTC");
        assert_eq!(timestamp(1_767_225_600_000), "2026-01-01 00:00 UTC");
    }
}
