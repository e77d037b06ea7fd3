//! The `import ndjson` command. Each item is a JSON object with a key, its
//! value and its expiry time, or with a part of a collection or of a large value.

use anyhow::Result;
use clap::Args;
use ringwood_api::json::{CollectionBody, CollectionType, Element, Encoding, EntryReply};
use ringwood_cli_core::client::Client;
use ringwood_cli_core::outcome::Outcome;
use ringwood_cli_core::text_input::json::{JsonObject, JsonObjects};
use ringwood_cli_core::text_input::{InputError, TextReader};
use ringwood_cli_core::ui::output::Format;
use serde::de::{Error as _, IgnoredAny, IntoDeserializer};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::collections::Part;
use super::import::{Extent, ImportArgs, Put, RECORD_LEN_MAX, Source, Writes, key_of};
use super::large::Upload;
use super::value_field::{self, DefaultEncoding, as_integer};

/// Import keys from newline-delimited JSON, as written by `export ndjson`.
///
/// Each item has `key` or `key64` (base64url), and `value` (base64, or text with
/// `"encoding":"utf8"`). Optional fields are `content_type`, and `expires_at` (Unix milliseconds)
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
        let name = if self.encoding.is_utf8() {
            "ndjson (utf8)"
        } else {
            "ndjson"
        };
        let items = Items {
            objects: JsonObjects::new(self.import.open()?, RECORD_LEN_MAX),
            encoding: self.encoding,
            format,
        };
        self.import.run(client, format, name, items)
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
    // These fields describe the original write and do not apply to the import.
    #[serde(rename = "version")]
    _version: IgnoredAny,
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
    objects: JsonObjects<TextReader<'static>>,
    encoding: DefaultEncoding,
    format: Format,
}

impl Source for Items {
    type Record = JsonObject;

    fn next(&mut self) -> Result<Option<(JsonObject, Extent)>, InputError> {
        Ok(self.objects.next()?.map(|object| {
            let (line, len) = (object.line, object.text.len());
            (object, Extent { line, len })
        }))
    }

    fn writes(&mut self, object: JsonObject) -> Result<Writes, InputError> {
        let invalid = |why: String| InputError::at(object.line, why);
        let mut item: Item = value_field::parse(&object)?;
        if let Some(size) = item.size {
            return self.large(item, size, object.line);
        }
        let is_collection = item.kind.is_some() || !item.elements.is_empty();
        if !is_collection && item.offset.is_some() && item.value.is_some() {
            return Err(invalid(missing_from_part("size")));
        }
        if is_collection || item.offset.is_some() {
            return self.part(item).map(Writes::Part).map_err(invalid);
        }
        let values = std::mem::take(&mut item.values);
        if values.is_empty() {
            return Ok(Writes::Puts(vec![self.put(item).map_err(invalid)?]));
        }
        if !item.has_only_a_key() {
            let why = "an item with `values` has its value, encoding, content type and expiry \
                       in each element of that list, and not beside it";
            return Err(invalid(why.to_owned()));
        }
        let (key, key64) = (item.key, item.key64);
        let into_put = |item: Item| match item.size {
            Some(_) => Err(invalid(
                "a part of a large value cannot be in `values`".to_owned(),
            )),
            None => self
                .put(Item {
                    key: key.clone(),
                    key64: key64.clone(),
                    ..item
                })
                .map_err(invalid),
        };
        // Send the newest last, so that it wins in a last-write-wins namespace.
        let puts: Result<_, _> = values.into_iter().rev().map(into_put).collect();
        puts.map(Writes::Puts)
    }
}

impl Items {
    fn put(&mut self, item: Item) -> Result<Put, String> {
        let value = item.value.as_deref().unwrap_or_default();
        let entry = EntryReply {
            key: item.key,
            key64: item.key64,
            encoding: Some(self.encoding.resolve(item.encoding, value, self.format)),
            value: item.value,
            content_type: item.content_type,
            expires_at: expiry_time(item.expires_at)?,
            ..EntryReply::default()
        };
        Put::new(entry, item.ttl.map(as_integer))
    }

    /// Reads all parts of the large value that starts with the item `first` on `line`.
    fn large(&mut self, first: Item, size: u64, line: usize) -> Result<Writes, InputError> {
        let mut put = (self.large_part(first, size, 0)).map_err(|why| InputError::at(line, why))?;
        let (key, mut bytes) = put.take_value();
        let mut upload = Upload::new(key.to_vec(), size)?;
        loop {
            upload.append(&bytes)?;
            let len = upload.len;
            if len == size {
                return Ok(Writes::Large(upload, Box::new(put)));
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
    fn large_part(&mut self, item: Item, size: u64, offset: u64) -> Result<Put, String> {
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
    fn part(&mut self, item: Item) -> Result<Part, String> {
        let (Some(kind), Some(first)) = (item.kind, item.elements.first()) else {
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
            encoding: (self.encoding).resolve(item.encoding, &first.value, self.format),
            elements: item.elements,
            more: item.more.unwrap_or(false),
            expires_at: expiry_time(item.expires_at)?,
        };
        Ok(Part::new(key, body))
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
