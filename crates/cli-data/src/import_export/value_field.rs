//! Interprets the `value` and the expiry of a JSON item, for `import ndjson`, `batch` and `txn`.
//!
//! A string needs an encoding, from its item or from `--encoding`. No default is safe, because many plain
//! words, such as `disabled`, are valid base64 too. An object, array, number or boolean is stored as its
//! JSON text.

use clap::{Args, ValueEnum};
use ringwood_api::json::Encoding;
use ringwood_cli_core::text_input::InputError;
use ringwood_cli_core::text_input::json::JsonObject;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// A value of `--encoding`.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum EncodingName {
    Base64,
    #[value(alias = "utf-8")]
    Utf8,
}

impl From<EncodingName> for Encoding {
    fn from(name: EncodingName) -> Self {
        match name {
            EncodingName::Base64 => Self::Base64,
            EncodingName::Utf8 => Self::Utf8,
        }
    }
}

/// The `--encoding` option of the commands that read JSON items.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct DefaultEncoding {
    /// Encoding of the string values that have no `encoding` field. Required if there are any.
    #[arg(long, value_enum, ignore_case = true)]
    encoding: Option<EncodingName>,
}

impl DefaultEncoding {
    /// Returns the encoding of a `value` whose item has `declared`. An empty value needs none.
    ///
    /// # Errors
    /// As [`Self::require`].
    pub(crate) fn resolve(
        self,
        declared: Option<Encoding>,
        value: Option<&str>,
    ) -> Result<Option<Encoding>, &'static str> {
        match value.is_none_or(str::is_empty) {
            true => Ok(declared),
            false => self.require(declared).map(Some),
        }
    }

    /// Returns the encoding of an item that has `declared`.
    ///
    /// # Errors
    /// If neither the item nor the option names one.
    pub(super) fn require(self, declared: Option<Encoding>) -> Result<Encoding, &'static str> {
        declared.or(self.encoding.map(Encoding::from)).ok_or(
            "the value has no `encoding` field; pass `--encoding utf8` if the values are plain \
             text, or `--encoding base64`",
        )
    }
}

/// Deserializes an item whose type `T` has the string fields `value`, `encoding` and `content_type`.
pub(crate) fn parse<T: DeserializeOwned>(object: &JsonObject) -> Result<T, InputError> {
    parse_with(object, r#","content_type":"application/json""#)
}

/// Like [`parse`], for a type without `content_type`.
pub(crate) fn parse_untyped<T: DeserializeOwned>(object: &JsonObject) -> Result<T, InputError> {
    parse_with(object, "")
}

fn parse_with<T: DeserializeOwned>(object: &JsonObject, json_type: &str) -> Result<T, InputError> {
    object
        .parse()
        .or_else(|error| with_value_as_text(object, json_type)?.ok_or(error)?.parse())
}

/// Parses digits, with the `.0` that data frames append. `3.600` is ambiguous and `1.8E+12` has lost
/// digits, so other notations are rejected.
pub(super) fn whole_number(text: &str) -> Option<u64> {
    text.strip_suffix(".0").unwrap_or(text).parse().ok()
}

/// Converts `"60"` and `60.0` to `60`, and returns any other value unchanged.
pub(crate) fn as_integer(value: Value) -> Value {
    let number = match &value {
        Value::String(text) => whole_number(text),
        Value::Number(number) if number.is_f64() => whole_number(&number.to_string()),
        _ => None,
    };
    number.map_or(value, Value::from)
}

/// Rewrites an item whose `value` is not a string or null, and adds the field `json_type` unless the
/// item has a content type. Returns `None` for other items.
fn with_value_as_text(
    object: &JsonObject,
    json_type: &str,
) -> Result<Option<JsonObject>, InputError> {
    let fields = object.fields()?;
    let field = |name: &str| fields.iter().find(|field| field.name == name);
    let Some(value) = field("value").filter(|value| !value.text.starts_with(['"', 'n'])) else {
        return Ok(None);
    };
    let mut replacement = Value::from(value.compact()).to_string();
    match field("encoding") {
        None => replacement.push_str(r#","encoding":"utf8""#),
        Some(name) if matches!(serde_json::from_str(name.text), Ok(Encoding::Utf8)) => {}
        Some(name) => {
            let why = "a value that is not a string is stored as JSON text; remove `encoding`";
            return Err(InputError::at(name.line, why));
        }
    }
    if field("content_type").is_none() {
        replacement.push_str(json_type);
    }
    // Keep the later fields on their lines, for error messages.
    replacement.extend(value.text.matches('\n'));
    let mut text = object.text.clone();
    text.replace_range(value.offset..value.offset + value.text.len(), &replacement);
    let line = object.line;
    Ok(Some(JsonObject { text, line }))
}
