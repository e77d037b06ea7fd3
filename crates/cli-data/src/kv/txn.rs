//! The `txn` command: reads one transaction as JSON and runs it in a strong namespace.
//!
//! Unlike `batch`, the command sends nothing unless the whole input is valid. Every request has an
//! idempotency key, so the command can resolve an unknown outcome by sending it again.

use std::io::{self, BufRead};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use ringwood_api::json::{Encoding, TxnBody, TxnCondition, TxnOp, TxnOperation, TxnReply};
use ringwood_cli_core::client::{Client, ErrorExt, ItemResult, Reply};
use ringwood_cli_core::outcome::{Outcome, UsageError};
use ringwood_cli_core::retry::Retry;
use ringwood_cli_core::text_input::json::{Field, JsonObject, JsonObjects};
use ringwood_cli_core::text_input::{self, InputError};
use ringwood_cli_core::ui::output::{self, Format, fail_without_code_4};
use ringwood_client::blocking::Wait;
use serde::Deserialize;
use serde_json::Value;

use super::display::ValueDisplay;
use crate::idempotency::new_idempotency_key;
use crate::import_export::value_field::{self, DefaultEncoding};

/// The maximum size of the input, in bytes. It exceeds every server's limit.
const INPUT_LEN_MAX: usize = 64 << 20;
/// How long to repeat a request whose outcome is unknown.
const RETRY_TIME: Duration = Duration::from_secs(30);

/// Run a transaction in a strong namespace.
///
/// The input is one JSON object, as in the HTTP API. If all conditions in `if` hold, the operations
/// in `then` run atomically. Otherwise those in `else` run, and the command exits with 4.
#[derive(Args, Debug)]
#[command(after_help = r#"Example:
  ringwood -n bank txn <<'EOF'
  {"if":   [{"key": "alice", "revision": "41"}],
   "then": [{"op": "increment", "key": "alice", "by": -30},
            {"op": "increment", "key": "bob", "by": 30}]}
  EOF"#)]
pub struct Txn {
    /// Input file. Omit it or pass `-` to read stdin.
    file: Option<PathBuf>,
    /// Apply the transaction only once, even if the command is repeated with this key within ten
    /// minutes. The default is a random key.
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    idempotency_key: Option<String>,
    #[command(flatten)]
    encoding: DefaultEncoding,
    #[command(flatten)]
    display: ValueDisplay,
}

impl Txn {
    /// Runs the transaction and prints its results.
    ///
    /// # Errors
    /// If the input is invalid, or the request fails.
    pub fn run(self, client: &Client, format: Format) -> Result<Outcome> {
        let text = text_input::open(self.file.as_deref())?;
        let mut input = match Input::read(text, self.encoding) {
            Ok(input) => input,
            Err(InputError::Io(error)) => return Err(error).context("cannot read the transaction"),
            Err(InputError::Invalid { line, why }) => {
                let message = format!("invalid transaction at line {line}: {why}; nothing was run");
                return Err(UsageError::new(message).into());
            }
        };
        for operation in input.body.then.iter_mut().chain(&mut input.body.otherwise) {
            if matches!(operation.op, TxnOp::Get | TxnOp::GetRange) && !self.display.base64 {
                operation.encoding.get_or_insert(Encoding::Utf8);
            }
        }
        let key = self.idempotency_key.unwrap_or_else(new_idempotency_key);
        let reply = match send(client, &input.body, &key) {
            Ok(reply) => reply,
            Err(error) => return fail_without_code_4(error, format),
        };
        let mut out = io::stdout().lock();
        if format == Format::Json {
            output::json(&mut out, &reply)?;
        } else {
            for result in &Vec::<Reply<ItemResult>>::deserialize(&reply.json["results"])? {
                self.display.result(&mut out, format, result)?;
            }
        }
        if reply.succeeded {
            return Ok(Outcome::Done);
        }
        let line = reply.failed.and_then(|at| input.condition_lines.get(at));
        let place = line.map_or_else(String::new, |line| format!(" at line {line}"));
        let consequence = match input.body.otherwise.is_empty() {
            true => "nothing was changed",
            false => "`else` ran instead of `then`",
        };
        let message = format_args!("the condition{place} does not hold, so {consequence}");
        output::info(format, message);
        Ok(Outcome::Precondition)
    }
}

/// Sends the transaction, and repeats it if its outcome is unknown.
fn send(client: &Client, body: &TxnBody, key: &str) -> Result<Reply<TxnReply>> {
    let transact = || {
        let call = client.calls().transact(body).idempotency_key(key);
        call.with_json().wait()
    };
    let unknown = match transact() {
        Err(error) if !error.had_no_effect() => error,
        settled => return Ok(settled?),
    };
    // The error of a retry describes only that attempt, so the first error is the true one.
    let retried = Retry::for_at_most(RETRY_TIME).run(transact);
    retried.map_err(|_| {
        anyhow::Error::from(unknown).context(format!(
            "the outcome of the transaction is unknown; to settle it, repeat the command within \
             ten minutes with --idempotency-key {key}"
        ))
    })
}

/// A transaction as the user wrote it.
#[derive(Debug, Default)]
struct Input {
    body: TxnBody,
    /// The line on which each condition starts.
    condition_lines: Vec<usize>,
}

impl Input {
    /// Reads the transaction. `encoding` applies to the values that name none.
    fn read(text: impl BufRead, encoding: DefaultEncoding) -> Result<Self, InputError> {
        let mut objects = JsonObjects::new(text, INPUT_LEN_MAX);
        let object = objects.next()?;
        let object = object.ok_or_else(|| InputError::at(1, "the input is empty"))?;
        let input = Self::parse(&object, encoding)?;
        match objects.next()? {
            None => Ok(input),
            Some(second) => Err(InputError::at(
                second.line,
                "the input has a second object, but must be one transaction",
            )),
        }
    }

    fn parse(object: &JsonObject, encoding: DefaultEncoding) -> Result<Self, InputError> {
        let operations = |field| list(field, |one| operation(one, encoding));
        let (fields, mut input) = (object.fields()?, Self::default());
        for (index, field) in fields.iter().enumerate() {
            let invalid = |why| Err(InputError::at(field.line, why));
            let name = field.name.as_str();
            if fields[..index].iter().any(|earlier| earlier.name == name) {
                return invalid(format!("`{name}` is given twice; use one list"));
            }
            match name {
                "if" => {
                    let conditions = list(field, |one| Ok((condition(one, encoding)?, one.line)))?;
                    (input.body.conditions, input.condition_lines) = conditions.into_iter().unzip();
                }
                "then" => input.body.then = operations(field)?,
                "else" => input.body.otherwise = operations(field)?,
                _ => {
                    let name = text_input::excerpt(name);
                    return invalid(format!(
                        "unknown field {name}; a transaction has the lists `if`, `then` and `else`"
                    ));
                }
            }
        }
        Ok(input)
    }
}

/// Parses each object of a field that must be a list.
fn list<T>(
    field: &Field<'_>,
    parse: impl Fn(&JsonObject) -> Result<T, InputError>,
) -> Result<Vec<T>, InputError> {
    if !field.text.starts_with('[') {
        let why = format!("`{}` must be a list in square brackets", field.name);
        return Err(InputError::at(field.line, why));
    }
    let (mut objects, mut all) = (field.objects(), Vec::new());
    while let Some(object) = objects.next()? {
        all.push(parse(&object)?);
    }
    Ok(all)
}

fn condition(object: &JsonObject, default: DefaultEncoding) -> Result<TxnCondition, InputError> {
    let given: TxnCondition = value_field::parse_untyped(object)?;
    Ok(TxnCondition {
        encoding: (default.resolve(given.encoding, given.value.as_deref()))
            .map_err(|why| InputError::at(object.line, why))?,
        revision: given.revision.map(quoted_number),
        create_revision: given.create_revision.map(quoted_number),
        lease: given.lease.map(quoted_number),
        ..given
    })
}

fn operation(object: &JsonObject, default: DefaultEncoding) -> Result<TxnOperation, InputError> {
    let given: TxnOperation = value_field::parse(&with_integer_amount(object)?)?;
    Ok(TxnOperation {
        encoding: (default.resolve(given.encoding, given.value.as_deref()))
            .map_err(|why| InputError::at(object.line, why))?,
        ttl: given.ttl.map(value_field::as_integer),
        lease: given.lease.map(quoted_number),
        ..given
    })
}

/// Converts `"-30"` and `-30.0` in the field `by` to `-30`. It works on the text, so that no digit
/// is rounded.
fn with_integer_amount(object: &JsonObject) -> Result<JsonObject, InputError> {
    let (mut text, line) = (object.text.clone(), object.line);
    if let Some(by) = object.fields()?.iter().find(|field| field.name == "by") {
        let digits = by.text.trim_matches('"');
        if let Ok(amount) = digits.strip_suffix(".0").unwrap_or(digits).parse::<i64>() {
            text.replace_range(by.offset..by.offset + by.text.len(), &amount.to_string());
        }
    }
    Ok(JsonObject { text, line })
}

/// Converts `41` to `"41"`, the form of revisions and lease ids in the API. The parser has kept all
/// digits of the number.
fn quoted_number(value: Value) -> Value {
    value.as_u64().map_or(value, |n| n.to_string().into())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn numbers_are_converted_to_the_forms_of_the_api() {
        let text = r#"{"if": [
            {"key": "a", "revision": 18446744073709551615}, {"key": "n", "value": 30}],
            "then": [{"op": "put", "key": "a", "value": 7, "ttl": "60", "lease": 5}],
            "else": [{"op": "increment", "by": "-30"},
                     {"op": "increment", "by": 9007199254740993.0}]}"#;
        let input = Input::read(text.as_bytes(), DefaultEncoding::default()).unwrap();
        assert_eq!(input.condition_lines, [2, 2]);
        let body = json!(input.body);
        assert_eq!(body["if"][0]["revision"], "18446744073709551615");
        let counter = json!({"key": "n", "value": "30", "encoding": "utf8"});
        assert_eq!(body["if"][1], counter);
        let amounts = [0, 1].map(|at| input.body.otherwise[at].by);
        assert_eq!(amounts, [Some(-30), Some(9_007_199_254_740_993)]);
        let put = &body["then"][0];
        let fields = ["value", "ttl", "lease"].map(|name| put[name].clone());
        assert_eq!(fields, [json!("7"), json!(60), json!("5")]);
    }

    #[test]
    fn malformed_input_is_reported_with_its_line() {
        for (text, expected_line, expected) in [
            ("", 1, "empty"),
            ("{\"then\":[]}\n{\"then\":[]}", 2, "second object"),
            ("{\"if\":[{}],\n\"if\":[]}", 2, "twice"),
            ("{\n\"If\":[]}", 2, "unknown field"),
            ("{\"op\":\"get\",\"key\":\"a\"}", 1, "has the lists"),
            ("{\"if\":{\"key\":\"a\"}}", 1, "must be a list"),
            ("{\"if\":[\n{\"key\":\"a\",\"rev\":\"1\"}]}", 2, "`rev`"),
            ("{\"then\":[\n\n{\"op\":\"set\"}]}", 3, "`set`"),
            ("{\"then\":[{\"op\":\"get\"}]", 1, "incomplete"),
            ("{\"then\":[\n{\"by\":\"1.500\"}]}", 2, "\"1.500\""),
            ("{\"if\":[\n{\"value\":\"done\"}]}", 2, "--encoding utf8"),
        ] {
            let Err(InputError::Invalid { line, why }) =
                Input::read(text.as_bytes(), DefaultEncoding::default())
            else {
                panic!("{text} was accepted");
            };
            assert!(
                line == expected_line && why.contains(expected),
                "{line}: {why}"
            );
        }
    }
}
