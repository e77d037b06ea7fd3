//! Decides whether Ringwood's reply agrees with the reference server's.

use ringwood_testkit::resp::Value;

/// The time by which the two servers may run a command apart, in seconds.
const SKEW_SECONDS: i64 = 300;

/// The starts of errors that name a limit or give advice, where Ringwood has its own.
const OWN_ENDINGS: [&str; 1] = ["ERR string exceeds maximum allowed size"];

/// Returns whether `ours` is a correct reply to `command`, given the reference's reply.
pub(super) fn agrees(command: &[String], ours: &Value, theirs: &Value) -> bool {
    if ours == theirs {
        return true;
    }
    if ours.is_error() && theirs.is_error() {
        let both =
            |start: &&str| ours.text().starts_with(start) && theirs.text().starts_with(start);
        return OWN_ENDINGS.iter().any(both);
    }
    match &*command[0].to_lowercase() {
        "smembers" | "sinter" | "sunion" | "sdiff" | "hkeys" | "hvals" | "keys" => {
            unordered(ours, 1) == unordered(theirs, 1)
        }
        "xinfo" | "xpending" => agrees_in_stream(ours, theirs),
        "hgetall" => unordered(ours, 2) == unordered(theirs, 2),
        // Redis counts expired keys until it reclaims them. `unspecified` checks the exact number.
        "dbsize" => is_close(ours, theirs, 3),
        "ttl" | "expiretime" => is_close(ours, theirs, SKEW_SECONDS),
        "pttl" | "pexpiretime" => is_close(ours, theirs, 1000 * SKEW_SECONDS),
        "httl" | "hexpiretime" => are_close(ours, theirs, SKEW_SECONDS),
        "hpttl" | "hpexpiretime" => are_close(ours, theirs, 1000 * SKEW_SECONDS),
        name if name.starts_with('z') || name.starts_with("bz") => {
            plain_scores(ours) == plain_scores(theirs)
        }
        _ => false,
    }
}

/// Returns whether two replies to `XINFO` or `XPENDING` differ only in the sizes of the radix tree,
/// and by the skew of their times.
fn agrees_in_stream(ours: &Value, theirs: &Value) -> bool {
    let (Value::List(our_marker, ours), Value::List(marker, theirs)) = (ours, theirs) else {
        return ours == theirs;
    };
    // A pending entry starts with its id, and ends with a time and the number of deliveries.
    let is_pending = matches!(
        theirs[..],
        [
            Value::Bulk(_),
            ..,
            Value::Line(b':', _),
            Value::Line(b':', _)
        ]
    );
    let agrees_at = |at: usize| {
        let name = at
            .checked_sub(1)
            .map_or_else(String::new, |before| theirs[before].text());
        let is_time = matches!(&*name, "idle" | "inactive" | "seen-time" | "active-time")
            || (is_pending && at + 2 == theirs.len());
        name.starts_with("radix-tree-")
            || (is_time && is_close(&ours[at], &theirs[at], 1000 * SKEW_SECONDS))
            || agrees_in_stream(&ours[at], &theirs[at])
    };
    our_marker == marker && ours.len() == theirs.len() && (0..ours.len()).all(agrees_at)
}

/// Sorts the groups of `width` items of a list.
pub(super) fn unordered(value: &Value, width: usize) -> Value {
    let Value::List(marker, items) = value else {
        return value.clone();
    };
    let mut groups: Vec<_> = items.chunks(width).collect();
    groups.sort_unstable();
    Value::List(*marker, groups.concat())
}

/// Like [`is_close`], for the items of two lists.
fn are_close(ours: &Value, theirs: &Value, skew: i64) -> bool {
    let (ours, theirs) = (ours.items(), theirs.items());
    !ours.is_empty()
        && ours.len() == theirs.len()
        && ours
            .iter()
            .zip(theirs)
            .all(|(a, b)| a == b || is_close(a, b, skew))
}

fn is_close(ours: &Value, theirs: &Value, skew: i64) -> bool {
    let time = |value: &Value| value.text().parse::<i64>().ok().filter(|&time| time >= 0);
    (time(ours).zip(time(theirs))).is_some_and(|(ours, theirs)| (ours - theirs).abs() <= skew)
}

/// Gives one notation to the scores that have several. Redis keeps the sign of zero only in a large
/// sorted set, and does not always find the fewest digits for a number that has 16 or more.
pub(super) fn plain_scores(value: &Value) -> Value {
    let text = match value.text().parse::<f64>() {
        Ok(_) if value.text() == "-0" => "0".to_owned(),
        Ok(score) if score.is_finite() && score.abs() >= 1e16 => score.to_string(),
        _ => value.text(),
    };
    match value {
        Value::List(marker, items) => {
            Value::List(*marker, items.iter().map(plain_scores).collect())
        }
        Value::Line(marker, _) => Value::Line(*marker, text),
        Value::Bulk(_) => Value::Bulk(text.into()),
    }
}

/// Returns whether `command` has a name or options that Redis 7.4 lacks.
pub(super) fn needs_valkey(command: &[String]) -> bool {
    let count = |words: &[&str]| {
        let is_listed = |arg: &&String| words.iter().any(|word| arg.eq_ignore_ascii_case(word));
        command.iter().filter(is_listed).count()
    };
    count(&["hgetdel", "hgetex", "hsetex", "noscores"]) > 0
        || count(&["fields"]) > 0 && count(&["nx", "xx", "gt", "lt"]) > 1
}

/// Returns whether both servers refuse a command with `FIELDS`, whose errors follow Valkey.
pub(super) fn is_error_of_valkey(command: &[String], ours: &Value, theirs: &Value) -> bool {
    ours.is_error() && theirs.is_error() && command.iter().any(|arg| arg == "fields")
}

/// Returns whether a difference is one in which Valkey departs from Redis 7.4.
pub(super) fn is_valkey_change(command: &[String], ours: &Value, theirs: &Value) -> bool {
    let ignores_arguments = ["0", "-1", ""].contains(&&*ours.text()) || ours.is_error();
    match &*command[0].to_lowercase() {
        // Valkey accepts a start without an end.
        "bitcount" if command.len() == 3 => true,
        // Valkey checks all arguments before it looks at the key.
        "getex" => theirs.is_error() && ignores_arguments,
        // Redis sorts the empty string as the number 0.
        "sort" | "sort_ro" => theirs.text().starts_with("ERR One or more scores"),
        // A negative offset selects nothing in Redis. In Valkey it can count from the end.
        name if name.starts_with("zr") => {
            let is_negative = |pair: &[String]| pair[0] == "limit" && pair[1].starts_with('-');
            command.windows(2).any(is_negative) && *ours == Value::List(b'*', Vec::new())
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unspecified_order_is_ignored() {
        let list =
            |text: &str| Value::List(b'*', text.bytes().map(|b| Value::Bulk(vec![b])).collect());
        let same =
            |name: &str, ours, theirs| agrees(&[name.to_owned()], &list(ours), &list(theirs));
        assert!(same("smembers", "ab", "ba") && same("hgetall", "a1b2", "b2a1"));
        assert!(!same("smembers", "ab", "abb") && !same("hgetall", "a1b2", "a2b1"));
        assert!(!same("lrange", "ab", "ba") && !same("zrange", "a1", "a2"));
    }
}
