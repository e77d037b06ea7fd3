//! Interprets the `value` and the expiry of a JSON item, for `import ndjson`, `batch` and `txn`.
//!
//! A string is base64 unless the item or `--encoding` says otherwise. Many plain words are valid
//! base64 too, so the command warns when it relies on that default, and `txn` has no default. An
//! object, array, number or boolean is stored as its JSON text.

use clap::{Args, ValueEnum};
use ringwood_api::json::Encoding;
use ringwood_cli_core::text_input::InputError;
use ringwood_cli_core::text_input::json::JsonObject;
use ringwood_cli_core::ui::output::{self, Format};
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
#[derive(Args, Debug, Default)]
pub(crate) struct DefaultEncoding {
    /// Encoding of the values that have no `encoding` field. The default is base64, with a warning.
    #[arg(long, value_enum, ignore_case = true)]
    encoding: Option<EncodingName>,
}

impl DefaultEncoding {
    /// Returns whether `--encoding utf8` was given.
    pub(super) fn is_utf8(&self) -> bool {
        matches!(self.encoding, Some(EncodingName::Utf8))
    }

    /// Returns the encoding of `value`, whose item declares `declared`. Warns the first time that
    /// base64 has to be assumed.
    pub(crate) fn resolve(
        &mut self,
        declared: Option<Encoding>,
        value: &str,
        format: Format,
    ) -> Encoding {
        if declared.is_none() && self.encoding.is_none() && !value.is_empty() {
            let warning = "a value has no `encoding` field, so base64 is assumed; if the values \
                           are plain text, run the command again with `--encoding utf8`";
            output::warn(format, warning);
            self.encoding = Some(EncodingName::Base64);
        }
        declared
            .or(self.encoding.map(Encoding::from))
            .unwrap_or_default()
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
