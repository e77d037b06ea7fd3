//! Handlers that read and write the elements of a collection in parts, and that edit one element.

use bytes::Bytes;
use ringwood_api::error::Code;
use ringwood_api::json::{
    self as api, CollectionBody, CollectionReply, CollectionType, ElementEditBody, Encoding,
};
use ringwood_node::Scan;
use ringwood_redis::collection::Element;
use ringwood_redis::collection::stream::{Record, record_from_json, record_to_json};
use ringwood_service::ServiceError;
use ringwood_service::data::{CollectionPart, ElementEdit, ElementRange};
use ringwood_service::operations::GuardedStrong;

use crate::http::handlers::call::Call;
use crate::http::handlers::replies::check_encoding;
use crate::http::request::json::{decode_value, parse};
use crate::http::request::params;
use crate::http::reservations::reserve_page;
use crate::http::response::problem::{Problem, Result};
use crate::http::response::records;
use crate::http::response::{FullResponse, json};

actions! {
    /// Read a part of a collection
    GET "/v1/namespaces/{ns}/collections/{key}" => strong(get),
        "collection_get" Read CollectionGet, reply: json::<CollectionReply>(),
        query: "key64 offset limit encoding as_of";
    /// Store a part of a collection
    PUT "/v1/namespaces/{ns}/collections/{key}" => strong(put),
        "collection_put" Write CollectionPut, body: json::<CollectionBody>(),
        reply: json::<WriteReply>(), query: "key64 durability atomic", headers: "Idempotency-Key",
        reply_headers: STRONG_WRITE_REPLY;
    /// Add, replace or remove one element of a collection
    POST "/v1/namespaces/{ns}/collections/{key}" => strong(edit),
        "collection_edit" Write CollectionEdit, body: json::<ElementEditBody>(),
        reply: json::<WriteReply>(), query: "key64 durability", headers: "Idempotency-Key",
        reply_headers: STRONG_WRITE_REPLY;
}

async fn get(call: &mut Call<'_>, strong: GuardedStrong<'_>) -> Result<FullResponse> {
    let key = Bytes::copy_from_slice(&call.key()?);
    let offset = call.query.take_number("offset", 0, u64::MAX)?.unwrap_or(0);
    let mut size = Scan {
        limit: call.page_limit()?,
        ..Scan::default()
    };
    let encoding = params::encoding(&mut call.query)?;
    let snapshot = call.query.take("as_of")?.as_deref().map(str::parse);
    let snapshot = snapshot.transpose().map_err(ServiceError::from)?;
    call.query.finish()?;
    let reservation = reserve_page(call.app, call.context.caller, &mut size);
    let range = ElementRange {
        offset,
        limit: size.limit,
        len_max: size.len_max.unwrap_or(usize::MAX),
    };
    let page = strong.elements(&call.context, key, range, snapshot).await?;
    let page = page.ok_or_else(Problem::no_value)?;
    let CollectionPart { kind, elements, .. } = &page.part;
    let elements = elements.iter().map(|one| encode(*kind, one, encoding));
    let mut response = json::ok(&CollectionReply {
        kind: *kind,
        revision: page.revision.to_string(),
        length: page.length,
        expired: (page.expired > 0).then_some(page.expired),
        offset,
        elements: elements.collect::<Result<_>>()?,
        encoding,
        expires_at: page.part.expires_at,
    });
    if let Some(reservation) = reservation {
        response.body_mut().hold(reservation);
    }
    Ok(response)
}

async fn put(call: &mut Call<'_>, strong: GuardedStrong<'_>) -> Result<FullResponse> {
    let key = Bytes::copy_from_slice(&call.key()?);
    let write = call.strong_write()?;
    let is_atomic = call.query.take_flag("atomic")?;
    call.query.finish()?;
    // `received` keeps its memory reservation until the write is done.
    let received = call.read_elements().await?;
    let body: CollectionBody = parse(&received.bytes)?;
    let elements = body.elements.into_iter();
    let elements = elements.map(|one| decode(body.kind, one, body.encoding));
    let part = CollectionPart {
        kind: body.kind,
        offset: body.offset,
        elements: elements.collect::<Result<_>>()?,
        expires_at: body.expires_at,
        has_more: body.more,
    };
    let done = (strong.put_elements(&call.context, key.clone(), part, is_atomic, write)).await?;
    let reply = records::written(&key, &done.result, done.revision);
    Ok(records::with_write_headers(json::ok(&reply), &done))
}

async fn edit(call: &mut Call<'_>, strong: GuardedStrong<'_>) -> Result<FullResponse> {
    let key = Bytes::copy_from_slice(&call.key()?);
    let write = call.strong_write()?;
    call.query.finish()?;
    let received = call.read_elements().await?;
    let body: ElementEditBody = parse(&received.bytes)?;
    let (kind, encoding) = (body.kind, body.encoding);
    let element = |one| decode(kind, one, encoding);
    let edit = ElementEdit {
        kind,
        position: body.position,
        old: body.old.map(element).transpose()?,
        new: body.new.map(element).transpose()?,
    };
    let done = (strong.edit_element(&call.context, key.clone(), edit, write)).await?;
    let reply = records::written(&key, &done.result, done.revision);
    Ok(records::with_write_headers(json::ok(&reply), &done))
}

fn encode(kind: CollectionType, element: &Element, encoding: Encoding) -> Result<api::Element> {
    let text = |bytes: &Bytes| -> Result<String> {
        check_encoding(bytes, encoding)?;
        Ok(match encoding {
            Encoding::Base64 => base64_simd::STANDARD.encode_to_string(bytes),
            Encoding::Utf8 => String::from_utf8_lossy(bytes).into_owned(),
        })
    };
    let (field, value) = match kind {
        CollectionType::Stream => {
            let damaged = || Problem::new(Code::CorruptData, "a record of the stream is damaged");
            let record = Record::from_element(element).ok_or_else(damaged)?;
            return record_to_json(&record, text);
        }
        CollectionType::Hash => (Some(text(&element.member)?), text(&element.value)?),
        _ => (None, text(&element.member)?),
    };
    Ok(api::Element {
        field,
        value,
        score: (kind == CollectionType::Zset).then(|| format!("{:?}", element.score)),
        expires_at: element
            .expires_at()
            .filter(|_| kind == CollectionType::Hash),
        stream: None,
    })
}

fn decode(kind: CollectionType, element: api::Element, encoding: Encoding) -> Result<Element> {
    if element.expires_at.is_some() && kind != CollectionType::Hash {
        let detail = "only an element of a hash can have `expires_at`";
        return Err(Problem::new(Code::ParameterInvalid, detail));
    }
    if kind == CollectionType::Stream {
        return Ok(record_from_json(element, |text| decode_value(text, encoding))?.to_element());
    }
    let value = decode_value(element.value, encoding)?;
    let invalid = |detail| Problem::new(Code::ParameterInvalid, detail);
    match (kind, element.field, element.score) {
        _ if element.stream.is_some() => {
            Err(invalid("only an element of a stream can have `stream`"))
        }
        (CollectionType::Hash, Some(field), None) => {
            Ok(Element::field(decode_value(field, encoding)?, value).expiring(element.expires_at))
        }
        (CollectionType::Set | CollectionType::List | CollectionType::String, None, None) => {
            Ok(Element::new(value))
        }
        (CollectionType::Zset, None, Some(score)) => match score.parse::<f64>() {
            Ok(score) if !score.is_nan() => Ok(Element::scored(value, score)),
            _ => Err(invalid("`score` must be a number in quotes, inf or -inf")),
        },
        _ => Err(invalid(
            "an element needs `field` in a hash and `score` in a zset, and cannot have them in \
             another type",
        )),
    }
}
