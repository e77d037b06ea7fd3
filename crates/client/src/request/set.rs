//! Sets of text elements in an eventual namespace.

use bytes::Bytes;
use hyper::Method;
use ringwood_api::error::{Code, Outcome};
use ringwood_api::json::{SetBody, SetDeleteReply, SetReply};

use crate::error::Result;
use crate::executor::{Call, Effect};
use crate::model::CausalContext;
use crate::scope::{Scope, WriteOptions};
use crate::transport::Expected;

/// The number of elements that one request of a delete may remove.
const DELETE_STEP: &str = "500";

/// A handle for one set.
#[derive(Clone, Debug)]
pub struct Set {
    pub(crate) scope: Scope,
    pub(crate) key: Bytes,
}

/// Consecutive elements of a set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SetPage {
    /// The elements, in byte order.
    pub elements: Vec<String>,
    /// The context for a removal of these elements. A page of more than about 1,000 has none.
    pub context: Option<CausalContext>,
    /// The cursor for the next page. Only the last page has none.
    pub cursor: Option<String>,
}

impl Set {
    /// Reads all elements, page by page. A missing set is empty.
    ///
    /// # Errors
    /// The errors of [`Set::page`].
    pub async fn elements(&self) -> Result<Vec<String>> {
        let mut all = self.page(None, None).await?;
        while let Some(cursor) = all.cursor {
            let page = self.page(None, Some(&cursor)).await?;
            all.elements.extend(page.elements);
            all.cursor = page.cursor;
        }
        Ok(all.elements)
    }

    /// Reads up to `limit` elements (10,000 by default), from the start or after `cursor`.
    ///
    /// # Errors
    /// `OTHER_KIND` if the namespace does not store sets, or the errors of any read.
    pub async fn page(&self, limit: Option<usize>, cursor: Option<&str>) -> Result<SetPage> {
        let mut call = self.scope.read_key("sets", &self.key);
        call.accepted = &[Code::KeyNotFound];
        if let Some(limit) = limit {
            call.query("limit", limit.to_string());
        }
        if let Some(cursor) = cursor {
            call.query("cursor", cursor);
        }
        let response = self.scope.send(call).await?;
        if response.is_problem() {
            return Ok(SetPage::default());
        }
        let reply: SetReply = response.json()?;
        Ok(SetPage {
            elements: reply.elements,
            context: CausalContext::of(reply.context.as_deref()),
            cursor: reply.cursor,
        })
    }

    /// Adds elements.
    pub fn insert(&self, elements: impl IntoIterator<Item: Into<String>>) -> ChangeSet {
        self.change().insert(elements)
    }

    /// Removes elements.
    pub fn remove(&self, elements: impl IntoIterator<Item: Into<String>>) -> ChangeSet {
        self.change().remove(elements)
    }

    /// Deletes the set.
    pub fn delete(&self) -> DeleteSet {
        DeleteSet {
            scope: self.scope.clone(),
            key: self.key.clone(),
            options: WriteOptions::default(),
            context: None,
        }
    }

    fn change(&self) -> ChangeSet {
        ChangeSet {
            scope: self.scope.clone(),
            key: self.key.clone(),
            options: WriteOptions::default(),
            body: SetBody::default(),
        }
    }
}

/// A change of a set. A change of several elements is not atomic.
///
/// By default it is not repeated after an unknown outcome, because a second insert could undo
/// another client's removal.
#[must_use = "a request does nothing until it is awaited"]
pub struct ChangeSet {
    scope: Scope,
    key: Bytes,
    options: WriteOptions,
    body: SetBody,
}

awaitable!(ChangeSet => ());

impl ChangeSet {
    options!(consistency, idempotent, buffered);

    /// Also adds these elements.
    pub fn insert(mut self, elements: impl IntoIterator<Item: Into<String>>) -> Self {
        self.body.add.extend(elements.into_iter().map(Into::into));
        self
    }

    /// Also removes these elements.
    pub fn remove(mut self, elements: impl IntoIterator<Item: Into<String>>) -> Self {
        let elements = elements.into_iter().map(Into::into);
        self.body.remove.extend(elements);
        self
    }

    /// Keeps the elements that were added again after the read that returned `context`.
    pub fn context(mut self, context: impl Into<Option<CausalContext>>) -> Self {
        self.body.context = context.into().map(|context| context.as_str().to_owned());
        self
    }

    async fn send(self) -> Result<()> {
        let mut call = write(&self.scope, Method::POST, &self.key, &self.options);
        call.expected = Expected::Minimal;
        call.header("prefer", "return=minimal");
        call.json(&self.body);
        let response = self.scope.send(call).await?;
        match response.status() {
            204 => Ok(()),
            _ => response.json::<SetReply>().map(drop),
        }
    }
}

/// A delete of a set. It yields the number of removed elements, or 0 if it has a context.
///
/// It removes the elements that it reads, so a concurrent insert survives. A large set takes several
/// requests, each with its own timeout. If a later one fails, the outcome is unknown.
#[must_use = "a request does nothing until it is awaited"]
pub struct DeleteSet {
    scope: Scope,
    key: Bytes,
    options: WriteOptions,
    context: Option<CausalContext>,
}

awaitable!(DeleteSet => u64);

impl DeleteSet {
    options!(consistency, idempotent, buffered);

    /// Removes only the elements of the read that returned `context`.
    pub fn context(mut self, context: impl Into<Option<CausalContext>>) -> Self {
        self.context = context.into();
        self
    }

    async fn send(self) -> Result<u64> {
        let mut step = self.step(None).await?;
        let mut removed = step.removed.unwrap_or(0);
        while let Some(cursor) = step.cursor {
            let next = self.step(Some(&cursor)).await;
            step = next.map_err(|error| error.with_outcome(Outcome::Unknown))?;
            removed += step.removed.unwrap_or(0);
        }
        Ok(removed)
    }

    async fn step(&self, cursor: Option<&str>) -> Result<SetDeleteReply> {
        let mut call = write(&self.scope, Method::DELETE, &self.key, &self.options);
        call.query("limit", DELETE_STEP);
        if let Some(cursor) = cursor {
            call.query("cursor", cursor);
        }
        if let Some(context) = &self.context {
            call.header("ringwood-context", context.as_str());
        }
        let response = self.scope.send(call).await?;
        // Both fields are optional, so the response of some other server must not pass as a result.
        let reply: SetDeleteReply = response.json()?;
        match reply.removed.is_some() || self.context.is_some() {
            true => Ok(reply),
            false => Err(response.unexpected("JSON that lacks the number of removed elements")),
        }
    }
}

/// Describes a write to a set. Only eventual namespaces have sets.
fn write(scope: &Scope, method: Method, key: &Bytes, options: &WriteOptions) -> Call {
    let mut call = scope.write(method, scope.read_key("sets", key), options);
    if call.effect == Effect::KeyedIfStrong {
        call.effect = Effect::Write;
    }
    call
}
