//! Handler for `POST /v1/batch`: several gets, puts and deletes, each with its own result.
//!
//! An item that cannot be decoded fails alone, and the other items still run. Items that fail with
//! a retryable error are returned as a batch that the client can send again unchanged.

use bytes::Bytes;
use ringwood_api::error::Code;
use ringwood_api::json::{
    BatchBody, BatchReply, CompatBatchBody, Encoding, Item, ItemFailure, ItemReply, KeyText,
    Operation, base64_decode,
};
use ringwood_env::UnixMillis;
use ringwood_node::{BatchItem, Put};
use ringwood_service::admission::Reservation;
use ringwood_service::data::{BatchResults, ItemResult, Lookup};
use tokio::time::Instant;

use super::call::Call;
use crate::http::app::{App, response_memory_exhausted};
use crate::http::request::json::{decode_value, invalid, parse};
use crate::http::request::params;
use crate::http::response::json::{self, LazyText};
use crate::http::response::problem::{Problem, Result};
use crate::http::response::{FullResponse, entries};
use crate::http::routes::Dialect;
use crate::http::transport::response_budget::SMALL_LEN_MAX;

pub(super) async fn run(mut call: Call<'_>) -> Result<FullResponse> {
    let options = call.write_options()?;
    let encoding = params::encoding(&mut call.query)?;
    call.query.finish()?;
    let namespace = call.namespace()?;
    let received = call.read_json().await?;
    let mut body = match call.route.dialect {
        Dialect::Native => parse(&received.bytes)?,
        Dialect::Compat => parse::<CompatBatchBody>(&received.bytes)?
            .into_batch()
            .ok_or_else(|| invalid("it needs exactly one of `items` and `entries`"))?,
    };
    apply_encoding(&mut body, encoding);
    let decoded: Vec<Result<BatchItem>> = body.items.iter().map(decode).collect();
    let reservation = reserve_response(call.app, &body, received.bytes.len()).await?;
    let valid = decoded.iter().flatten().cloned().collect();
    let kv = call.app.service.kv();
    let BatchResults { items, now } = kv.batch(&call.context, namespace, valid, options).await?;
    let mut executed = items.into_iter();
    let results = decoded.into_iter().map(|item| {
        item?;
        Ok(executed
            .next()
            .expect("the service returns one result per item")?)
    });
    let mut response = json::ok(&report(body, results.collect(), now));
    if let Some(reservation) = reservation {
        response.body_mut().hold(reservation);
    }
    Ok(response)
}

/// Copies the `encoding` parameter into the items, so that the unprocessed items can be sent again
/// without the parameter.
fn apply_encoding(body: &mut BatchBody, encoding: Encoding) {
    if encoding == Encoding::default() {
        return;
    }
    let with_value = |item: &&mut Item| !matches!(item.op, Operation::Delete);
    for item in body.items.iter_mut().filter(with_value) {
        item.encoding.get_or_insert(encoding);
    }
}

/// Reserves response memory before the batch runs, because the request cannot be rejected once its
/// writes are applied.
async fn reserve_response(
    app: &App,
    body: &BatchBody,
    body_len: usize,
) -> Result<Option<Reservation>> {
    let gets = body.items.iter().filter(|item| item.op == Operation::Get);
    let values = gets.count().saturating_mul(app.limits.value_len);
    let values = values.min(app.service.kv().page_len_max() + app.limits.value_len);
    // The response repeats every key, and the unprocessed items in full.
    let len = entries::memory_for(values, body.items.len()) + body_len;
    if len <= SMALL_LEN_MAX {
        return Ok(None);
    }
    let until = Instant::now() + app.limits.answer_wait;
    let reservation = app.responses.large.take(len, until).await;
    reservation.map(Some).ok_or_else(response_memory_exhausted)
}

/// Decodes and validates one item.
pub(crate) fn decode(item: &Item) -> Result<BatchItem> {
    let key = key(item)?;
    let context = item.context.clone();
    let only_put = |given: bool| match given {
        true => Err(Problem::new(
            Code::ParameterInvalid,
            "value, encoding, ttl and content_type are valid only in a put",
        )),
        false => Ok(()),
    };
    match item.op {
        Operation::Put => {
            let value = item
                .value
                .clone()
                .ok_or_else(|| Problem::new(Code::ParameterInvalid, "a put needs a value"))?;
            Ok(BatchItem::Put(Put {
                key,
                value: decode_value(value, item.encoding.unwrap_or_default())?,
                content_type: item.content_type.clone(),
                ttl: params::json_ttl(item.ttl.as_ref())?,
                context,
            }))
        }
        Operation::Get => {
            only_put(item.value.is_some() || item.ttl.is_some() || item.content_type.is_some())?;
            Ok(BatchItem::Get { key })
        }
        Operation::Delete => {
            only_put(
                item.value.is_some()
                    || item.encoding.is_some()
                    || item.ttl.is_some()
                    || item.content_type.is_some(),
            )?;
            Ok(BatchItem::Delete { key, context })
        }
    }
}

fn key(item: &Item) -> Result<Bytes> {
    match (&item.key, &item.key64) {
        (Some(key), None) => Ok(Bytes::copy_from_slice(key.as_bytes())),
        (None, Some(key)) => base64_decode(key)
            .map(Bytes::from)
            .ok_or_else(|| Problem::new(Code::KeyInvalid, "key64 is not base64url")),
        _ => Err(Problem::new(
            Code::KeyInvalid,
            "an item needs exactly one of key and key64",
        )),
    }
}

fn report(
    body: BatchBody,
    results: Vec<Result<ItemResult>>,
    now: UnixMillis,
) -> BatchReply<LazyText> {
    let mut reply = BatchReply {
        results: Vec::with_capacity(results.len()),
        succeeded: 0,
        failed: 0,
        unprocessed: BatchBody::default(),
    };
    for (item, result) in body.items.into_iter().zip(results) {
        match result {
            Ok(_) => reply.succeeded += 1,
            Err(_) => reply.failed += 1,
        }
        let retry = matches!(&result, Err(problem) if problem.code().retryable());
        reply.results.push(describe(&item, result, now));
        if retry {
            reply.unprocessed.items.push(item);
        }
    }
    reply
}

fn describe(item: &Item, result: Result<ItemResult>, now: UnixMillis) -> ItemReply<LazyText> {
    let encoding = item.encoding.unwrap_or_default();
    match result.and_then(|result| Ok((key(item)?, result))) {
        Ok((key, ItemResult::Read(Lookup::Found(entry)))) => {
            ItemReply::Found(entries::single(&key, entry, encoding, now))
        }
        Ok((key, ItemResult::Read(Lookup::Siblings(siblings)))) => {
            ItemReply::Found(entries::all(&key, siblings, encoding, now))
        }
        Ok((_, ItemResult::Read(Lookup::Missing(_)))) => ItemReply::Missing(KeyText {
            key: item.key.clone(),
            key64: item.key64.clone(),
        }),
        Ok((key, ItemResult::Written(written))) => {
            ItemReply::Written(entries::written(&key, written))
        }
        Err(problem) => ItemReply::Failed(ItemFailure {
            key: item.key.clone(),
            key64: item.key64.clone(),
            code: problem.code().as_str().to_owned(),
            detail: problem.error.detail().to_owned(),
            retryable: problem.code().retryable(),
            outcome: (item.op != Operation::Get).then(|| problem.error.outcome()),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwood_service::data::Missing;

    fn item(json: &str) -> Item {
        serde_json::from_str(json).unwrap()
    }

    #[test]
    fn invalid_items_get_specific_codes() {
        let code = |json: &str| decode(&item(json)).err().map(|problem| problem.code());
        assert_eq!(code(r#"{"op":"put","key":"k","value":"aGk="}"#), None);
        assert_eq!(code(r#"{"op":"get","key":"k","encoding":"utf8"}"#), None);
        assert_eq!(code(r#"{"op":"delete","key64":"_w"}"#), None);
        for (json, expected) in [
            (r#"{"op":"get"}"#, Code::KeyInvalid),
            (r#"{"op":"get","key":"k","key64":"aw"}"#, Code::KeyInvalid),
            (r#"{"op":"get","key64":"!"}"#, Code::KeyInvalid),
            (r#"{"op":"put","key":"k"}"#, Code::ParameterInvalid),
            (r#"{"op":"put","key":"k","value":"!"}"#, Code::Base64Invalid),
            (
                r#"{"op":"put","key":"k","value":"","ttl":"x"}"#,
                Code::TtlInvalid,
            ),
            (
                r#"{"op":"delete","key":"k","value":""}"#,
                Code::ParameterInvalid,
            ),
        ] {
            assert_eq!(code(json), Some(expected), "{json}");
        }
    }

    #[test]
    fn unprocessed_items_carry_their_encoding() {
        let text = r#"{"items":[{"op":"put","key":"a","value":"hi"},{"op":"delete","key":"b"}]}"#;
        let mut body: BatchBody = serde_json::from_str(text).unwrap();
        apply_encoding(&mut body, Encoding::Utf8);
        let failed = || Err(Problem::new(Code::DiskFull, "no"));
        let reply = report(body, vec![failed(), failed()], 0);
        let retry = serde_json::to_value(&reply.unprocessed).unwrap();
        assert_eq!(retry["items"][0]["encoding"], "utf8");
        assert!(retry["items"][1].get("encoding").is_none());
        let decode = |item: &Item| decode(item).map(drop);
        assert!(
            reply
                .unprocessed
                .items
                .iter()
                .all(|item| decode(item).is_ok())
        );
    }

    #[test]
    fn unprocessed_items_are_returned_unchanged() {
        let text = r#"{"items":[{"op":"put","key":"a","value":"aGk=","ttl":3},{"op":"get","key64":"_w"},{"op":"delete","key":"b"}]}"#;
        let body: BatchBody = serde_json::from_str(text).unwrap();
        let problem = |code| Err(Problem::new(code, "no"));
        let results = vec![
            problem(Code::DiskFull),
            Ok(ItemResult::Read(Lookup::Missing(Missing::default()))),
            problem(Code::KeyEmpty),
        ];
        let reply = report(body, results, 0);
        assert_eq!((reply.succeeded, reply.failed), (1, 2));
        let retry = serde_json::to_string(&reply.unprocessed).unwrap();
        assert_eq!(
            retry,
            r#"{"items":[{"op":"put","key":"a","value":"aGk=","ttl":3}]}"#
        );
        let results = serde_json::to_value(&reply.results).unwrap();
        assert_eq!(results[0]["outcome"], "not_applied");
        assert_eq!(results[0]["code"], "DISK_FULL");
        assert_eq!(results[1]["status"], "missing");
        assert_eq!(results[1]["key64"], "_w");
    }
}
