//! Sets of text elements in an eventual namespace.

use bytes::Bytes;
use hyper::Method;
use ringwood_api::error::Code;
use ringwood_api::json::{SetBody, SetReply};

use crate::error::Result;
use crate::executor::Effect;
use crate::model::CausalContext;
use crate::scope::{Scope, WriteOptions};
use crate::transport::Expected;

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
        let call = self.scope.read_key("sets", &self.key);
        let mut call = self.scope.write(Method::POST, call, &self.options);
        // Only eventual namespaces have sets.
        if call.effect == Effect::KeyedIfStrong {
            call.effect = Effect::Write;
        }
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
