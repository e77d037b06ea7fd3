//! The `import ndjson` command. Each item is a JSON object with a key, its
//! value and its expiry time, or with a part of a collection or of a large value.

use std::io::BufRead;

use anyhow::Result;
use clap::Args;
use ringwood_api::json::{CollectionBody, CollectionType, Element, Encoding, EntryReply};
use ringwood_cli_core::client::Client;
use ringwood_cli_core::outcome::{Outcome, UsageError};
use ringwood_cli_core::text_input::InputError;
use ringwood_cli_core::text_input::json::JsonObjects;
use ringwood_cli_core::ui::output::Format;
use serde::de::{Error as _, IgnoredAny, IntoDeserializer};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::collections::Part;
use super::import::{
    Fields, ImportArgs, MissingTtl, Put, RECORD_LEN_MAX, Record, Source, Write, key_of, lookahead,
    refusal,
};
use super::kind::Kind;
use super::large::Upload;
use super::value_field::{self, DefaultEncoding, as_integer};

/// Import keys from newline-delimited JSON, as written by `export ndjson`.
///
/// Each item has `key` or `key64` (base64url), `value`, and its `encoding` (utf8 or base64),
/// which `--encoding` can supply. Optional fields are `content_type`, and `expires_at` (Unix milliseconds)
/// or `ttl` (seconds, or "never"). Items for the same key are applied in order. The items may also
/// be indented, or be the elements of a JSON array. A part of a hash, set, list or sorted set has
/// `type`, `offset` and `elements` instead of `value`. A part of a large value also has `size` and
/// `offset`.
#[derive(Args, Debug)]
pub struct ImportNdjson {
    #[command(flatten)]
    encoding: DefaultEncoding,
    #[command(flatten)]
    import: ImportArgs,
}

impl ImportNdjson {
    /// Imports all items up to the end of the input or the first invalid item.
    ///
    /// # Errors
    /// If the input cannot be read, or the server stays unavailable or rejects the whole import.
    pub(crate) fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let items = Items {
            objects: JsonObjects::new(self.open()?, RECORD_LEN_MAX),
            encoding: self.encoding,
            fields: self.import.fields.clone(),
        };
        self.import.run(client, format, items)
    }

    /// Opens the input, and checks that it has the fields that `--fields` lists.
    fn open(&self) -> Result<Box<dyn BufRead>> {
        let input = self.import.open()?;
        let Some(fields) = &self.import.fields else {
            return Ok(Box::new(input));
        };
        match lookahead::find_missing(input, fields).map_err(refusal)? {
            (text, None) => Ok(text),
            (_, Some(name)) => {
                let message = format!(
                    "nothing was imported: --fields names {name:?}, but no item has such a field"
                );
                Err(UsageError::new(message).into())
            }
        }
    }
}

/// The fields of an export line or an API read response. Unknown fields are rejected, because a
/// misspelled expiry field would otherwise store the value for ever.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Item {
    key: Option<String>,
    key64: Option<String>,
    value: Option<String>,
    #[serde(deserialize_with = "encoding")]
    encoding: Option<Encoding>,
    content_type: Option<String>,
    expires_at: Option<Value>,
    ttl: Option<Value>,
    /// The policy of the namespace from which a counter or an element of a set was exported.
    conflicts: Option<String>,
    /// The siblings of the key, newest first.
    #[serde(deserialize_with = "list")]
    values: Vec<Self>,
    #[serde(rename = "type")]
    kind: Option<CollectionType>,
    #[serde(deserialize_with = "offset")]
    offset: Option<u64>,
    /// The size of the large value of which this item is a part.
    #[serde(deserialize_with = "size")]
    size: Option<u64>,
    #[serde(deserialize_with = "list")]
    elements: Vec<Element>,
    more: Option<bool>,
    /// Shows that the item is the response to a read, so its value has no expiry unless it names one.
    version: Option<IgnoredAny>,
    /// The lease of the key in the response to a read.
    lease: Option<IgnoredAny>,
    // These fields describe the original write and do not apply to the import.
    #[serde(rename = "revision")]
    _revision: IgnoredAny,
    #[serde(rename = "create_revision")]
    _create_revision: IgnoredAny,
    #[serde(rename = "version_count")]
    _version_count: IgnoredAny,
    #[serde(rename = "context")]
    _context: IgnoredAny,
    #[serde(rename = "replicas")]
    _replicas: IgnoredAny,
    #[serde(rename = "replica_nodes")]
    _replica_nodes: IgnoredAny,
}

/// The source of an import.
struct Items {
    objects: JsonObjects<Box<dyn BufRead>>,
    encoding: DefaultEncoding,
    fields: Option<Fields>,
}

impl Source for Items {
    fn next(&mut self) -> Result<Option<Record>, InputError> {
        let Some(mut object) = self.objects.next()? else {
            return Ok(None);
        };
        if let Some(fields) = &self.fields {
            object = fields.select(&object)?;
        }
        let line = object.line;
        let item: Item = value_field::parse(&object).map_err(suggest_fields)?;
        // An export writes a line for each sibling of a key that has a large one.
        let may_be_sibling = item.size.is_some();
        let writes = match item.size {
            Some(size) => vec![self.large(item, size, line)?],
            None => self.writes(item).map_err(|why| InputError::at(line, why))?,
        };
        Ok(Some(Record {
            line,
            len: object.text.len(),
            writes,
            may_be_sibling,
        }))
    }
}

impl Items {
    /// Interprets an item that is not a part of a large value.
    fn writes(&self, mut item: Item) -> Result<Vec<Write>, String> {
        let is_collection = item.kind.is_some() || !item.elements.is_empty();
        if !is_collection && item.offset.is_some() && item.value.is_some() {
            return Err(missing_from_part("size"));
        }
        if is_collection || item.offset.is_some() {
            return Ok(vec![Write::Part(self.part(item)?)]);
        }
        let values = std::mem::take(&mut item.values);
        if values.is_empty() {
            return Ok(vec![Write::Put(self.put(item)?)]);
        }
        if !item.has_only_a_key() {
            let why = "an item with `values` has its value, encoding, content type and expiry \
                       in each element of that list, and not beside it";
            return Err(why.to_owned());
        }
        let into_put = |sibling: Item| {
            if sibling.size.is_some() {
                return Err("a part of a large value cannot be in `values`".to_owned());
            }
            let has_own_key = (sibling.key.is_some() || sibling.key64.is_some())
                && (sibling.key != item.key || sibling.key64 != item.key64);
            if has_own_key || !sibling.values.is_empty() || !sibling.elements.is_empty() {
                let why = "an element of `values` cannot have another key, `values` or `elements`";
                return Err(why.to_owned());
            }
            let (key, key64) = (item.key.clone(), item.key64.clone());
            let put = self.put(Item {
                key,
                key64,
                ..sibling
            });
            put.map(Write::Put)
        };
        // Send the newest last, so that it wins in a last-write-wins namespace.
        values.into_iter().rev().map(into_put).collect()
    }

    fn put(&self, item: Item) -> Result<Box<Put>, String> {
        let entry = EntryReply {
            key: item.key,
            key64: item.key64,
            encoding: self
                .encoding
                .resolve(item.encoding, item.value.as_deref())?,
            value: item.value,
            content_type: item.content_type,
            expires_at: expiry_time(item.expires_at)?,
            ..EntryReply::default()
        };
        let mut put = Put::new(entry, item.ttl.map(as_integer))?;
        put.kind = Kind::of_item(item.conflicts.as_deref())?;
        put.has_lease = item.lease.is_some();
        if item.version.is_some() {
            put.missing_ttl = Some(MissingTtl::Never);
        } else if item.encoding == Some(Encoding::Base64) && self.fields.is_none() {
            // Before 0.20.0, an export wrote every value in this form, and left out `"ttl":"never"`.
            put.missing_ttl = None;
        }
        Ok(put)
    }

    /// Reads all parts of the large value that starts with the item `first` on `line`.
    fn large(&mut self, first: Item, size: u64, line: usize) -> Result<Write, InputError> {
        let mut put = (self.large_part(first, size, 0)).map_err(|why| InputError::at(line, why))?;
        let (key, mut bytes) = put.take_value();
        let mut upload = Upload::new(key.to_vec(), size)?;
        loop {
            upload.append(&bytes)?;
            let len = upload.len;
            if len == size {
                return Ok(Write::Large(upload, put));
            }
            let Some(object) = self.objects.next()?.filter(|_| len < size) else {
                let why =
                    format!("the parts of this value have {len} bytes, but its `size` is {size}");
                return Err(InputError::at(line, why));
            };
            let invalid = |why| {
                let why =
                    format!("the large value that starts on line {line} is incomplete: {why}");
                InputError::at(object.line, why)
            };
            let item = value_field::parse(&object)?;
            let mut part = self.large_part(item, size, len).map_err(invalid)?;
            let (key, next) = part.take_value();
            if key != upload.key {
                return Err(invalid("this part has another key".to_owned()));
            }
            bytes = next;
        }
    }

    /// Interprets an item as the part at `offset` of a value of `size` bytes.
    fn large_part(&self, item: Item, size: u64, offset: u64) -> Result<Box<Put>, String> {
        if item.kind.is_some() || !item.elements.is_empty() || !item.values.is_empty() {
            return Err(
                "a part of a large value cannot have `type`, `elements` or `values`".into(),
            );
        }
        let found = match (item.size, item.offset) {
            found if found == (Some(size), Some(offset)) => return self.put(item),
            (None, Some(_)) => return Err(missing_from_part("size")),
            (Some(_), None) => return Err(missing_from_part("offset")),
            (Some(size), Some(offset)) => format!("`size` {size} and `offset` {offset}"),
            (None, None) => "an item without them".to_owned(),
        };
        Err(format!(
            "expected the part with `size` {size} and `offset` {offset}, but found {found}; the \
             parts of a value must follow each other in order"
        ))
    }

    /// Interprets an item as a part of a collection.
    fn part(&self, item: Item) -> Result<Part, String> {
        let Some(kind) = item.kind.filter(|_| !item.elements.is_empty()) else {
            return Err(
                "a part of a collection needs `type` and at least one of `elements`".into(),
            );
        };
        let has_value = item.value.is_some() || !item.values.is_empty();
        if has_value || item.content_type.is_some() || item.ttl.is_some() {
            let why = "a part of a collection cannot have `value`, `values`, `content_type` or \
                       `ttl`; its expiry is `expires_at`";
            return Err(why.into());
        }
        let key = key_of(&EntryReply {
            key: item.key,
            key64: item.key64,
            ..EntryReply::default()
        })?;
        let body = CollectionBody {
            kind,
            offset: item.offset.unwrap_or(0),
            encoding: self.encoding.require(item.encoding)?,
            elements: item.elements,
            more: item.more.unwrap_or(false),
            expires_at: expiry_time(item.expires_at)?,
        };
        Ok(Part::new(key, body))
    }
}

/// Adds the remedy to the error for an unknown field.
fn suggest_fields(error: InputError) -> InputError {
    match error {
        InputError::Invalid { line, why } if why.starts_with("unknown field") => {
            let field = why.split(", expected").next().unwrap_or_default();
            let fix = "correct it, or name the fields to import, as in `--fields key=id,value`";
            InputError::at(line, format!("{field}; {fix}"))
        }
        error => error,
    }
}

fn missing_from_part(field: &str) -> String {
    format!("`{field}` is missing or null; each part of a large value needs `size` and `offset`")
}

/// Reads an array of objects. `null`, which a data frame writes for an absent field, is an empty one.
fn list<'de, D: Deserializer<'de>, T: Deserialize<'de>>(json: D) -> Result<Vec<T>, D::Error> {
    #[derive(Deserialize)]
    #[serde(transparent, bound = "T: Deserialize<'de>")]
    struct List<T>(#[serde(deserialize_with = "ringwood_api::json::objects")] Vec<T>);

    Ok(Option::<List<T>>::deserialize(json)?.map_or_else(Vec::new, |list| list.0))
}

fn size<'de, D: Deserializer<'de>>(json: D) -> Result<Option<u64>, D::Error> {
    whole_number_field("size", json)
}

fn offset<'de, D: Deserializer<'de>>(json: D) -> Result<Option<u64>, D::Error> {
    whole_number_field("offset", json)
}

/// Reads the optional field `name`, which may be written as `60`, `60.0` or `"60"`.
fn whole_number_field<'de, D: Deserializer<'de>>(
    name: &str,
    json: D,
) -> Result<Option<u64>, D::Error> {
    let number = Option::<Value>::deserialize(json)?
        .map(as_integer)
        .map(|value| {
            let why = || format!("`{name}` is {value}, but must be a whole number, 0 or more");
            value.as_u64().ok_or_else(|| D::Error::custom(why()))
        });
    number.transpose()
}

/// Explains the encoding `none`, which a scan gives a large value instead of its bytes.
fn encoding<'de, D: Deserializer<'de>>(json: D) -> Result<Option<Encoding>, D::Error> {
    match Option::<String>::deserialize(json)?.as_deref() {
        None => Ok(None),
        Some("none") => Err(D::Error::custom(
            "the item has only the size of a large value; `export ndjson` writes its bytes",
        )),
        Some(name) => Encoding::deserialize(name.into_deserializer()).map(Some),
    }
}

fn expiry_time(field: Option<Value>) -> Result<Option<u64>, String> {
    let time = field.map(as_integer).map(|at| {
        let why = || format!("`expires_at` is {at}, but must be milliseconds since 1970");
        at.as_u64().ok_or_else(why)
    });
    time.transpose()
}

impl Item {
    fn has_only_a_key(&self) -> bool {
        self.value.is_none()
            && self.encoding.is_none()
            && self.content_type.is_none()
            && self.expires_at.is_none()
            && self.ttl.is_none()
    }
}
