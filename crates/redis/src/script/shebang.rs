//! The first line of a script or a library, such as `#!lua flags=no-writes`.

use crate::command::quoted;
use crate::resp::ErrorReply;

/// The only flag that has an effect.
pub(super) const NO_WRITES: &str = "no-writes";
/// All flags, in the order of `FUNCTION LIST`.
pub(super) const FLAGS: [&str; 5] = [
    NO_WRITES,
    "allow-oom",
    "allow-stale",
    "no-cluster",
    "allow-cross-slot-keys",
];

const LINE_LEN_MAX: usize = 1024;

/// Returns whether a script has the flag `no-writes`, or `None` if it has no shebang.
pub(super) fn declares_no_writes(source: &[u8]) -> Result<Option<bool>, ErrorReply> {
    if !source.starts_with(b"#!") {
        return Ok(None);
    }
    let line = first_line(source).ok_or(ErrorReply::constant("ERR Invalid script shebang"))?;
    let (mut words, mut no_writes) = (line.split_ascii_whitespace(), false);
    if let Some(engine) = words.next().filter(|engine| *engine != "#!lua") {
        return refuse(&format!("Unexpected engine in script shebang: {engine}"));
    }
    for word in words {
        let Some(flags) = word.strip_prefix("flags=") else {
            return refuse(&format!("Unknown lua shebang option: {word}"));
        };
        for flag in flags.split_terminator(',') {
            if !FLAGS.contains(&flag) {
                return refuse(&format!("Unexpected flag in script shebang: {flag}"));
            }
            no_writes |= flag == NO_WRITES;
        }
    }
    Ok(Some(no_writes))
}

/// Returns the name of a library.
pub(super) fn library_name(source: &[u8]) -> Result<String, ErrorReply> {
    let source = source
        .strip_prefix(b"#!")
        .ok_or(ErrorReply::constant("ERR Missing library metadata"))?;
    let line = first_line(source).ok_or(ErrorReply::constant("ERR Invalid library metadata"))?;
    let (mut words, mut name) = (line.split_ascii_whitespace(), None);
    let engine = words.next().unwrap_or_default();
    for word in words {
        let Some(value) = word.strip_prefix("name=") else {
            return refuse(&format!("Invalid metadata value given: {word}"));
        };
        if name.replace(value.trim_matches(['"', '\''])).is_some() {
            return refuse("Invalid metadata value, name argument was given multiple times");
        }
    }
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    match name {
        None => refuse("Library name was not given"),
        Some(name) if name.is_empty() || !name.bytes().all(is_allowed) => refuse(
            "Library names can only contain letters, numbers, or underscores(_) and must be at least \
             one character long",
        ),
        Some(name) if engine.eq_ignore_ascii_case("lua") => Ok(name.to_owned()),
        Some(_) => refuse(&format!("Engine '{engine}' not found")),
    }
}

/// Returns an error with the prefix `ERR`.
pub(super) fn refuse<T>(why: &str) -> Result<T, ErrorReply> {
    Err(ErrorReply::new(format!("ERR {why}")))
}

fn first_line(source: &[u8]) -> Option<String> {
    let len = memchr::memchr(b'\n', source).filter(|len| *len <= LINE_LEN_MAX)?;
    Some(quoted(source, len))
}
