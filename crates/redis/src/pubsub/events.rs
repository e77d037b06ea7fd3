//! [`EventFilter`], the setting `notify-keyspace-events`, and the channels of keyspace events.

use std::fmt;

use bytes::Bytes;

use super::topic::{Family, Message, Realm, Topic};
use crate::command::{Command, Id};
use crate::resp::ErrorReply;

/// The letters of the setting, in the order in which Redis prints them.
const LETTERS: &[u8] = b"g$lshzxetdnKE";
/// The letter `A` stands for this many of the first letters.
const ALIASED: usize = 10;
const ALIAS: u16 = (1 << ALIASED) - 1;

/// The classes of keyspace events that a database publishes, and the channels that it uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventFilter(u16);

impl EventFilter {
    /// Parses the letters of the setting.
    ///
    /// # Errors
    /// If a letter is unknown, or selects the events for missed reads.
    pub fn parse(letters: &[u8]) -> Result<Self, ErrorReply> {
        let bits = letters
            .iter()
            .try_fold(0, |bits, &letter| Some(bits | bits_of(letter)?));
        bits.map(Self).ok_or(ErrorReply::constant(
            "ERR CONFIG SET failed (possibly related to argument 'notify-keyspace-events') - \
             Invalid event class character. Use 'Ag$lshzxeKEtdn'.",
        ))
    }

    /// Returns whether `command` is `CONFIG SET notify-keyspace-events LETTERS`.
    #[inline]
    #[must_use]
    pub fn is_set_by(command: &Command) -> bool {
        let args = command.args();
        command.spec().id == Id::Config
            && args.len() == 4
            && args[1].eq_ignore_ascii_case(b"set")
            && args[2].eq_ignore_ascii_case(b"notify-keyspace-events")
    }

    /// Returns whether the setting contains `letter`.
    #[must_use]
    pub fn has(self, letter: u8) -> bool {
        bits_of(letter).is_some_and(|bits| self.0 & bits == bits)
    }

    /// Returns the messages for one event. `database` is the number or the name of its database.
    #[must_use]
    pub fn messages(
        self,
        realm: &Realm,
        database: &str,
        class: u8,
        name: &Bytes,
        key: &Bytes,
    ) -> Vec<Message> {
        let forms = [
            (b'K', "__keyspace@", key, name),
            (b'E', "__keyevent@", name, key),
        ];
        (forms.into_iter())
            .filter(|(letter, ..)| self.has(*letter) && self.has(class))
            .map(|(_, start, subject, payload)| Message {
                realm: realm.clone(),
                is_sharded: false,
                channel: [start.as_bytes(), database.as_bytes(), b"__:", subject]
                    .concat()
                    .into(),
                payload: payload.clone(),
            })
            .collect()
    }
}

impl fmt::Display for EventFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (alias, rest) = match self.has(b'A') {
            true => ("A", &LETTERS[ALIASED..]),
            false => ("", LETTERS),
        };
        f.write_str(alias)?;
        let mut set = rest.iter().filter(|&&letter| self.has(letter));
        set.try_for_each(|&letter| write!(f, "{}", char::from(letter)))
    }
}

impl Topic {
    /// Returns whether a subscriber of the topic may receive keyspace events.
    #[must_use]
    pub fn may_carry_events(&self) -> bool {
        may_carry_events(&self.name, self.family == Family::Pattern)
    }
}

fn may_carry_events(name: &[u8], is_pattern: bool) -> bool {
    let fixed = fixed_start(name, is_pattern);
    fixed.starts_with(b"__key") || (is_pattern && b"__key".starts_with(fixed))
}

/// Returns the prefix that a token must cover to use the channel or pattern `name`. For keyspace
/// events, this is the common prefix of the keys that the messages can reveal.
#[must_use]
pub fn revealed_prefix(name: &[u8], is_pattern: bool) -> &[u8] {
    let fixed = fixed_start(name, is_pattern);
    if !may_carry_events(name, is_pattern) {
        return fixed;
    }
    // The name of a namespace has no colon.
    let rest = fixed.strip_prefix(b"__keyspace@").unwrap_or_default();
    rest.splitn(2, |&byte| byte == b':')
        .nth(1)
        .unwrap_or_default()
}

fn fixed_start(name: &[u8], is_pattern: bool) -> &[u8] {
    let mut parts = name.split(|byte| is_pattern && b"*?[\\".contains(byte));
    parts.next().unwrap_or_default()
}

fn bits_of(letter: u8) -> Option<u16> {
    match letter {
        b'A' => Some(ALIAS),
        _ => LETTERS
            .iter()
            .position(|&known| known == letter)
            .map(|at| 1 << at),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setting_prints_in_the_order_of_redis() {
        for (given, printed) in [
            ("", ""),
            ("KEA", "AKE"),
            ("Egx", "gxE"),
            ("g$lshzxetd", "A"),
        ] {
            assert_eq!(
                EventFilter::parse(given.as_bytes()).unwrap().to_string(),
                printed
            );
        }
        assert!(EventFilter::parse(b"KEq").is_err());
    }

    #[test]
    fn event_channels_need_the_prefix_of_their_keys() {
        for (pattern, prefix) in [
            ("a/news.*", "a/news."),
            ("__keyspace@0__:a/x:*", "a/x:"),
            ("__keyspace@*__:a/*", ""),
            ("__keyevent@0__:set", ""),
            ("_*", ""),
        ] {
            assert_eq!(revealed_prefix(pattern.as_bytes(), true), prefix.as_bytes());
        }
        assert_eq!(revealed_prefix(b"_*", false), b"_*");
    }
}
