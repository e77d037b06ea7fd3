//! [`Fields`]: the option `--fields`, which selects and renames the fields or columns of a file that
//! another program has written.

use std::str::FromStr;

use ringwood_cli_core::text_input::InputError;
use ringwood_cli_core::text_input::json::JsonObject;

/// The fields that a file of plain values can have.
const NAMES: [&str; 7] = [
    "key",
    "key64",
    "value",
    "encoding",
    "content_type",
    "expires_at",
    "ttl",
];

/// The only fields that an import reads.
#[derive(Clone, Debug)]
pub(crate) struct Fields(Vec<Selected>);

#[derive(Clone, Debug)]
struct Selected {
    name: &'static str,
    /// The name of the field in the file.
    source: String,
    /// Whether any JSON object has had the field.
    is_found: bool,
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
                is_found: false,
            });
        }
        let has = |name| fields.iter().any(|field| field.name == name);
        match (has("key") || has("key64")) && has("value") {
            true => Ok(Self(fields)),
            false => Err("the list needs `key` or `key64`, and `value`".to_owned()),
        }
    }
}

impl Fields {
    /// Returns the name in the file of the field `name`, if that field is selected.
    pub(crate) fn source(&self, name: &str) -> Option<&str> {
        let field = self.0.iter().find(|field| field.name == name)?;
        Some(&field.source)
    }

    /// Returns an object that has only the selected fields, under their own names. A key that is a
    /// number becomes its text.
    ///
    /// # Errors
    /// If the object is not valid JSON.
    pub(crate) fn select(&mut self, object: &JsonObject) -> Result<JsonObject, InputError> {
        let found = object.fields()?;
        let mut kept = Vec::new();
        for selected in &mut self.0 {
            for field in found.iter().filter(|field| field.name == selected.source) {
                selected.is_found = true;
                let is_number = field
                    .text
                    .starts_with(|c: char| c.is_ascii_digit() || c == '-');
                kept.push(match selected.name {
                    "key" if is_number => format!(r#""key":"{}""#, field.text),
                    name => format!(r#""{name}":{}"#, field.text),
                });
            }
        }
        Ok(JsonObject {
            text: format!("{{{}}}", kept.join(",")),
            line: object.line,
        })
    }

    /// Returns the selected fields that no object has had. Their names may be misspelled.
    pub(crate) fn never_found(&self) -> impl Iterator<Item = &str> {
        let missing = self.0.iter().filter(|field| !field.is_found);
        missing.map(|field| &*field.source)
    }
}
