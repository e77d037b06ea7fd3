//! A request with its input, and the selectors that choose the parts of its output to compare.

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use super::text::{Variables, escape, split_words};

/// The output of a selector for a header or a JSON field that does not exist.
const ABSENT: &str = "absent";

/// A request, after its alternatives, variables and escapes were replaced.
#[derive(Debug)]
pub struct Request {
    words: Vec<String>,
    /// The bytes from the `<` lines, or from the word after `<<<`.
    pub input: Vec<u8>,
    /// The words after `|`, if the request has one.
    selectors: Option<Vec<String>>,
}

impl Request {
    /// Parses a request line that is followed by the lines of its input.
    pub(super) fn parse(source: &str, variables: &Variables) -> Result<Self> {
        let (line, input) = source.split_once('\n').unwrap_or((source, ""));
        let mut request = Self {
            words: Vec::new(),
            input: variables.resolve(input)?,
            selectors: None,
        };
        let mut encode = None::<fn(u16) -> [u8; 2]>;
        let mut words = split_words(line)?.into_iter();
        while let Some(word) = words.next() {
            match word.as_str() {
                "|" => request.selectors = Some(Vec::new()),
                "<utf-16le" => encode = Some(u16::to_le_bytes),
                "<utf-16be" => encode = Some(u16::to_be_bytes),
                "<<<" => {
                    ensure!(input.is_empty(), "the request has two inputs");
                    request.input =
                        variables.resolve(&words.next().context("`<<<` needs a word")?)?;
                }
                _ => {
                    let list = request.selectors.as_mut().unwrap_or(&mut request.words);
                    list.push(String::from_utf8(variables.resolve(&word)?)?);
                }
            }
        }
        if let Some(encode) = encode {
            let units = str::from_utf8(&request.input)?.encode_utf16();
            request.input = units.flat_map(encode).collect();
        }
        Ok(request)
    }

    /// Returns the words of the request, without its input and its selectors.
    pub fn words(&self) -> Vec<&str> {
        self.words.iter().map(String::as_str).collect()
    }

    /// Returns the escaped parts of a response that the request selects, or `None` if it has no `|`.
    /// `header` looks up a header of the response.
    pub fn select<'a>(
        &self,
        body: &[u8],
        header: impl Fn(&str) -> Option<&'a str>,
    ) -> Result<Option<String>> {
        let Some(selectors) = &self.selectors else {
            return Ok(None);
        };
        let text = String::from_utf8_lossy(body);
        let mut parts = Vec::new();
        for (index, selector) in selectors.iter().enumerate() {
            parts.push(match selector.as_str() {
                "body" => escape(body),
                "bytes" => body.len().to_string(),
                "lines" => text.lines().count().to_string(),
                "grep" => {
                    let needles = &selectors[index + 1..];
                    let is_wanted = |line: &&str| needles.iter().any(|one| line.contains(one));
                    let lines = text.lines().filter(is_wanted);
                    let lines: Vec<_> = lines.map(|line| escape(line.as_bytes())).collect();
                    parts.extend((!lines.is_empty()).then(|| lines.join("\n")));
                    break;
                }
                path if path.starts_with('/') => {
                    let steps: Vec<_> = path.split('/').filter(|step| !step.is_empty()).collect();
                    let found = find(&json(body)?, &steps);
                    found.map_or(ABSENT.into(), |value| escape(value.to_string().as_bytes()))
                }
                other => match other.strip_suffix(':') {
                    Some(name) => escape(header(name).unwrap_or(ABSENT).as_bytes()),
                    None => bail!("unknown selector `{other}`"),
                },
            });
        }
        Ok(Some(parts.join(" ")))
    }
}

/// Parses one JSON document. Several documents become an array.
fn json(body: &[u8]) -> Result<Value> {
    let documents = serde_json::Deserializer::from_slice(body).into_iter();
    let documents: Result<Vec<Value>, _> = documents.collect();
    let mut documents = documents.with_context(|| format!("not JSON: {:.300}", escape(body)))?;
    Ok(match documents.len() {
        1 => documents.remove(0),
        _ => documents.into(),
    })
}

/// Follows the steps of a JSON path.
fn find(value: &Value, steps: &[&str]) -> Option<Value> {
    let Some((&step, rest)) = steps.split_first() else {
        return Some(value.clone());
    };
    let Value::Array(items) = value else {
        return find(value.get(step)?, rest);
    };
    match (step, step.split_once('=')) {
        ("#", _) => Some(items.len().into()),
        ("*", _) => {
            let found = items
                .iter()
                .map(|item| find(item, rest).unwrap_or_default());
            Some(found.collect())
        }
        (_, Some((field, wanted))) => find(items.iter().find(|item| item[field] == wanted)?, rest),
        _ => find(items.get(step.parse::<usize>().ok()?)?, rest),
    }
}
