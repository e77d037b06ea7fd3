//! The forms of an error for the script that catches it, and for the client.
//!
//! An error is any Lua value, or an error of a Rust function. Among the latter, an *external* error is
//! a complete error reply, such as that of a command.

use mlua::{Error, Lua, LuaString, Result, Value};

use super::budget::{Budget, Stop};
use crate::command::quoted;
use crate::resp::ErrorReply;

/// The client gets at most this many bytes of an error.
pub(super) const TEXT_LEN_MAX: usize = 64 << 10;

/// The message of a failed allocation in Lua.
const OUT_OF_MEMORY: &[u8] = b"not enough memory";

/// Returns an error whose text is a complete error reply.
pub(super) fn reply(text: impl Into<String>) -> Error {
    Error::external(ErrorReply::new(text.into()))
}

/// Returns the error of a library function.
pub(super) fn fail<T>(text: &str) -> Result<T> {
    Err(Error::runtime(text))
}

/// Returns `error` as a script sees it. Fails if the script must not continue.
pub(super) fn caught(lua: &Lua, budget: &Budget, error: Value) -> Result<Value> {
    budget.suspect_memory(lua);
    let origin = classify(budget, &error);
    // INVARIANT lua-2
    budget.check()?;
    match origin {
        Origin::Script => Ok(error),
        Origin::Library(text) => lua.create_string(text).map(Value::String),
        Origin::Reply(text) => lua.create_table_from([("err", text)]).map(Value::Table),
    }
}

/// Returns the reply for `error`. `place` precedes the message of a library function.
pub(super) fn uncaught(budget: &Budget, error: &Value, place: &str) -> String {
    match (classify(budget, error), error) {
        (Origin::Reply(text), _) => text,
        (Origin::Library(text), _) => format!("ERR {place}{text}"),
        (_, Value::String(text)) => format!("ERR {}", quoted(&text.as_bytes(), TEXT_LEN_MAX)),
        (_, Value::Table(table)) => match table.raw_get::<LuaString>("err") {
            Ok(text) => quoted(&text.as_bytes(), TEXT_LEN_MAX),
            Err(_) => "ERR unknown error".to_owned(),
        },
        (_, other) => format!("ERR {}", other.to_string().unwrap_or_default()),
    }
}

enum Origin {
    /// The value is the script's own, or a message of the virtual machine.
    Script,
    Library(String),
    Reply(String),
}

/// Finds the origin of an error, and stops the run if that is a lack of memory.
fn classify(budget: &Budget, error: &Value) -> Origin {
    match error {
        Value::Error(error) => classify_native(budget, error),
        Value::String(text) => {
            let text = text.as_bytes();
            if text[..] == *OUT_OF_MEMORY {
                budget.stop(Stop::Memory);
            }
            // A line of the sandbox means nothing to the author of a script.
            let located = text.strip_prefix(b"sandbox:");
            let message = located.and_then(|rest| rest.splitn(2, |byte| *byte == b' ').nth(1));
            message.map_or(Origin::Script, |text| {
                Origin::Library(quoted(text, TEXT_LEN_MAX))
            })
        }
        _ => Origin::Script,
    }
}

fn classify_native(budget: &Budget, error: &Error) -> Origin {
    match error {
        Error::CallbackError { cause, .. } => classify_native(budget, cause),
        Error::BadArgument { cause, .. } if matches!(**cause, Error::MemoryError(_)) => {
            classify_native(budget, cause)
        }
        Error::ExternalError(reply) => Origin::Reply(reply.to_string()),
        Error::RuntimeError(text) => {
            let message = text.split("\nstack traceback:").next();
            Origin::Library(message.unwrap_or_default().to_owned())
        }
        Error::MemoryError(_) => Origin::Library(budget.stop(Stop::Memory).to_string()),
        other => Origin::Library(other.to_string()),
    }
}
