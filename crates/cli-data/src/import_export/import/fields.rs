//! [`Fields`]: the option `--fields`, which selects and renames the fields or columns of a file that
//! another program has written.
//!
//! Some fields say how the key or the value is written. Ignoring them would store other bytes, so they are
//! *implied*: they apply although the list does not name them. An entry such as `encoding=` turns one off.

use std::str::FromStr;

use ringwood_api::json::Encoding;
use ringwood_cli_core::text_input::json::{Field, JsonObject};
use ringwood_cli_core::text_input::{InputError, excerpt};

/// The fields that a file of plain values can have.
const NAMES: [&str; 8] = [
    "key",
    "key64",
    "value",
    "encoding",
    "content_type",
    "expires_at",
    "ttl",
    "escape",
];
const IMPLIED: [&str; 3] = ["key64", "encoding", "escape"];
/// An export writes these fields in each part of a large value.
const OF_PART: [&str; 3] = ["encoding", "size", "offset"];

/// The only fields that an import reads.
#[derive(Clone, Debug)]
pub(crate) struct Fields(Vec<Selected>);

#[derive(Clone, Debug)]
struct Selected {
    name: &'static str,
    /// The name of the field in the file.
    source: String,
    is_implied: bool,
}

impl FromStr for Fields {
    type Err = String;

    fn from_str(list: &str) -> Result<Self, String> {
        let mut fields: Vec<Selected> = Vec::new();
        for entry in list.split(',') {
            let (name, source) = entry.split_once('=').unwrap_or((entry, entry));
            let Some(name) = NAMES.into_iter().find(|known| *known == name.trim()) else {
                return Err(format!(
                    "{name:?} is not one of {}; to read the keys from {name:?}, write key={name}",
                    NAMES.join(", ")
                ));
            };
            if fields.iter().any(|earlier| earlier.name == name) {
                return Err(format!("`{name}` is named twice"));
            }
            fields.push(Selected {
                name,
                source: source.trim().to_owned(),
                is_implied: false,
            });
        }
        let mut fields = Self(fields);
        fields.add_implied();
        match (fields.source("key").is_some() || fields.is_listed("key64"))
            && fields.is_listed("value")
        {
            true => Ok(fields),
            false => Err("the list needs `key` or `key64`, and `value`".to_owned()),
        }
    }
}

impl Fields {
    /// Returns the name in the file of the field `name`, if that field is listed or implied.
    pub(crate) fn source(&self, name: &str) -> Option<&str> {
        let field = self.0.iter().find(|field| field.name == name)?;
        Some(&field.source)
    }

    /// Returns whether the user has listed the field `name`, so that the file must have it.
    pub(crate) fn is_listed(&self, name: &str) -> bool {
        (self.0.iter()).any(|field| field.name == name && !field.is_implied)
    }

    /// Returns the names in the file of the listed fields that a valid item may lack.
    pub(super) fn optional_sources(&self) -> impl Iterator<Item = &str> {
        let is_optional = |field: &&Selected| {
            !field.is_implied && !matches!(field.name, "key" | "key64" | "value")
        };
        self.0
            .iter()
            .filter(is_optional)
            .map(|field| &*field.source)
    }

    /// Returns the remedy for an invalid value of the implied field `name`.
    pub(crate) fn how_to_ignore(name: &str) -> String {
        format!("if `{name}` has another meaning in this file, add `{name}=` to --fields")
    }

    /// Returns an object that has only the selected fields, under their own names.
    ///
    /// # Errors
    /// If the object is not valid JSON, or a selected field has the wrong type.
    pub(crate) fn select(&self, object: &JsonObject) -> Result<JsonObject, InputError> {
        let found = object.fields()?;
        let mut kept = Vec::new();
        // Only a table has escapes.
        let applies = |one: &&Selected| !(one.is_implied && one.name == "escape");
        for selected in self.0.iter().filter(applies) {
            for field in found.iter().filter(|field| field.name == selected.source) {
                let text = selected.convert(field);
                let text = text.map_err(|why| InputError::at(field.line, why))?;
                kept.push(format!(r#""{}":{text}"#, selected.name));
            }
        }
        let of_part = OF_PART.map(|name| found.iter().find(|field| field.name == name));
        if let [Some(_), Some(size), Some(offset)] = of_part
            && self.source("value") == Some("value")
            && self.source("encoding").is_some()
        {
            kept.push(format!(r#""size":{},"offset":{}"#, size.text, offset.text));
        }
        Ok(JsonObject {
            text: format!("{{{}}}", kept.join(",")),
            line: object.line,
        })
    }

    /// Adds the implied fields whose names the list does not use, and removes those that it turns off.
    fn add_implied(&mut self) {
        for name in IMPLIED {
            let is_used =
                |one: &Selected| one.name == name || one.source.eq_ignore_ascii_case(name);
            // `key64` stands in for the field `key`, but not for a key from another field.
            let applies = name != "key64" || self.source("key") == Some("key");
            if applies && !self.0.iter().any(is_used) {
                self.0.push(Selected {
                    name,
                    source: name.to_owned(),
                    is_implied: true,
                });
            }
        }
        (self.0).retain(|one| !(one.source.is_empty() && IMPLIED.contains(&one.name)));
    }
}

impl Selected {
    /// Returns the JSON text that `field` has under its new name. A key that is a number becomes its text.
    fn convert(&self, field: &Field<'_>) -> Result<String, String> {
        let text = field.text;
        let is_number = text.starts_with(|c: char| c.is_ascii_digit() || c == '-');
        let is_string_or_null = text.starts_with(['"', 'n']);
        let is_encoding =
            || text == r#""none""# || serde_json::from_str::<Option<Encoding>>(text).is_ok();
        let expected = match self.name {
            "key" if is_number => return Ok(format!("\"{text}\"")),
            "key" if !is_string_or_null => "a key must be a string or a number".to_owned(),
            "key64" | "content_type" if !is_string_or_null => {
                format!("`{}` must be a string", self.name)
            }
            "encoding" if self.is_implied && !is_encoding() => format!(
                "an encoding must be utf8 or base64; {}",
                Fields::how_to_ignore(self.name)
            ),
            _ => return Ok(text.to_owned()),
        };
        Err(format!(
            "the field {:?} is {}, but {expected}",
            self.source,
            excerpt(text)
        ))
    }
}
