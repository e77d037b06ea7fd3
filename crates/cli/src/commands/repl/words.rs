//! Splits a line into words with shell quoting. Single quotes are literal; a backslash escapes in
//! double quotes and in bare words.
//!
//! Shell quoting would turn `{"a":1}` into `{a:1}`, so a word that starts with `{` or `[` keeps its
//! quotes. If the word starts a valid JSON value, the whole value is one word, exactly as typed.

use serde::de::IgnoredAny;

/// The error for a line that ends inside a word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Unclosed {
    #[error("the quote {0} is not closed")]
    Quote(char),
    #[error("the JSON value is not closed; put it in single quotes to use it as it is")]
    Json,
}

/// A word and its byte offset in the line.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Word {
    start: usize,
    text: String,
}

/// A line up to the cursor, split for completion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Typed {
    /// The complete words before the cursor.
    pub(super) before: Vec<String>,
    /// Byte offset of the word at the cursor.
    pub(super) start: usize,
    /// The typed part of that word.
    pub(super) partial: String,
}

/// Splits a line into words. A line that starts with `#` is a comment and has none.
pub(super) fn split(line: &str) -> Result<Vec<String>, Unclosed> {
    if line.trim_start().starts_with('#') {
        return Ok(Vec::new());
    }
    let (words, open) = read(line);
    match open {
        Open::Quote(quote) => Err(Unclosed::Quote(quote)),
        Open::Json => Err(Unclosed::Json),
        Open::Word | Open::Nothing => Ok(words.into_iter().map(|word| word.text).collect()),
    }
}

/// Splits pasted input into commands, one per line. A quoted string or a JSON value may span
/// lines.
pub(super) fn commands(entered: &str) -> Vec<String> {
    let mut commands = Vec::new();
    let mut begun = String::new();
    for line in entered.lines() {
        if !begun.is_empty() {
            begun.push('\n');
        }
        begun.push_str(line);
        if split(&begun).is_ok() {
            commands.push(std::mem::take(&mut begun));
        }
    }
    if !begun.is_empty() {
        commands.push(begun);
    }
    commands
}

/// Splits a line that ends at the cursor.
pub(super) fn typed(line: &str) -> Typed {
    let (mut words, open) = read(line);
    let last = match open {
        Open::Nothing => None,
        Open::Word | Open::Quote(_) | Open::Json => words.pop(),
    };
    let (start, partial) = last.map_or((line.len(), String::new()), |word| (word.start, word.text));
    Typed {
        before: words.into_iter().map(|word| word.text).collect(),
        start,
        partial,
    }
}

/// Escapes a word so that [`split`] reads it back unchanged.
pub(super) fn escape(word: &str) -> String {
    let mut text = String::with_capacity(word.len());
    for (at, one) in word.chars().enumerate() {
        if one.is_whitespace()
            || matches!(one, '\\' | '\'' | '"')
            || (at == 0 && matches!(one, '#' | '{' | '['))
        {
            text.push('\\');
        }
        text.push(one);
    }
    if text.is_empty() {
        text.push_str("''");
    }
    text
}

/// The tokenizer's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Open {
    Nothing,
    Word,
    Quote(char),
    Json,
}

fn read(line: &str) -> (Vec<Word>, Open) {
    let mut words: Vec<Word> = Vec::new();
    let mut open = Open::Nothing;
    let mut keeps_quotes = false;
    let mut chars = line.char_indices().peekable();
    while let Some((at, one)) = chars.next() {
        if open == Open::Nothing {
            if one.is_whitespace() {
                continue;
            }
            keeps_quotes = matches!(one, '{' | '[');
            let json = keeps_quotes.then(|| json_word(&line[at..])).flatten();
            let (text, state) = json.unwrap_or(("", Open::Word));
            words.push(Word {
                start: at,
                text: text.to_owned(),
            });
            open = state;
            if json.is_some() {
                while chars.next_if(|(next, _)| *next < at + text.len()).is_some() {}
                continue;
            }
        }
        let text = &mut words.last_mut().expect("a word was pushed above").text;
        match (open, one) {
            (Open::Quote(quote), one) if one == quote => open = Open::Word,
            (Open::Quote('"'), '\\') => match chars.next() {
                Some((_, one @ ('"' | '\\'))) => text.push(one),
                Some((_, one)) => text.extend(['\\', one]),
                None => text.push('\\'),
            },
            (Open::Quote(_), one) => text.push(one),
            (_, '\'' | '"') if !keeps_quotes => open = Open::Quote(one),
            (_, '\\') => text.extend(chars.next().map(|(_, one)| one)),
            (_, one) if one.is_whitespace() => open = Open::Nothing,
            (_, one) => text.push(one),
        }
    }
    (words, open)
}

/// Returns the JSON value at the start of `text`, and the state after it. Returns `None` if the
/// first word is not JSON.
fn json_word(text: &str) -> Option<(&str, Open)> {
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    match values.next()? {
        Ok(_) => {
            let (value, rest) = text.split_at(values.byte_offset());
            let ends_word = rest.chars().next().is_none_or(char::is_whitespace);
            ends_word.then_some((value, Open::Word))
        }
        Err(error) => error.is_eof().then_some((text, Open::Json)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_pasted_together_are_commands_of_their_own() {
        let pasted = "get a\n\nput b 'one\ntwo'\n# it's done\nget \"c";
        let expected = ["get a", "", "put b 'one\ntwo'", "# it's done", "get \"c"];
        assert_eq!(commands(pasted), expected);
        assert!(commands("").is_empty());
    }

    #[test]
    fn words_are_split_as_in_a_shell() {
        for (line, words) in [
            ("", &[][..]),
            ("  put a  b ", &["put", "a", "b"]),
            (r#"put 'a b' "c \"d\" \n""#, &["put", "a b", r#"c "d" \n"#]),
            (r"put a\ b ''", &["put", "a b", ""]),
            ("get a#b # c", &["get", "a#b", "#", "c"]),
            ("  # get a", &[]),
            ("get ü'漢 字'x", &["get", "ü漢 字x"]),
        ] {
            assert_eq!(split(line).unwrap(), words, "{line}");
        }
        assert_eq!(split("put 'a"), Err(Unclosed::Quote('\'')));
        assert_eq!(split("put \"a\\\""), Err(Unclosed::Quote('"')));
    }

    #[test]
    fn json_keeps_its_quotes() {
        for value in [
            r#"{"a":1}"#,
            r#"{"a": "it's \"x\" \\ \n", "ü": [1, {}]}"#,
            r#"["a b", "]"]"#,
            "{'a':1}",
            r#"{a:"b"}"#,
            "{user}:1",
            "[1]x",
        ] {
            let words = split(&format!("put j {value} --ttl 1")).unwrap();
            assert_eq!(words, ["put", "j", value, "--ttl", "1"]);
        }
        for quoted in [r#"'{"a":1}'"#, r#"{\"a\":1}"#] {
            assert_eq!(split(quoted).unwrap(), [r#"{"a":1}"#]);
        }
        assert_eq!(split(r#"put j {"a": 1"#), Err(Unclosed::Json));
        let pasted = "put j {\n  \"a\": 1\n}";
        assert_eq!(commands(&format!("{pasted}\nget j")), [pasted, "get j"]);
    }

    #[test]
    fn word_at_the_cursor_is_split_off() {
        let typed = |line| {
            let typed = typed(line);
            (typed.before.join("|"), typed.start, typed.partial)
        };
        assert_eq!(typed(""), (String::new(), 0, String::new()));
        assert_eq!(typed("get ph"), ("get".into(), 4, "ph".into()));
        assert_eq!(typed("get "), ("get".into(), 4, String::new()));
        assert_eq!(typed("get 'my do"), ("get".into(), 4, "my do".into()));
        assert_eq!(typed(r"get my\ do"), ("get".into(), 4, "my do".into()));
    }

    #[test]
    fn escape_round_trips_through_split() {
        for word in [
            "a",
            "",
            "a b",
            "#x",
            "it's \"\\",
            "ü 漢",
            "{",
            "[1, 2]",
            "{\"a\":1}",
        ] {
            assert_eq!(
                split(&format!("get {}", escape(word))).unwrap(),
                ["get", word]
            );
        }
        assert_eq!(escape("photos/2026 05/"), "photos/2026\\ 05/");
    }
}
