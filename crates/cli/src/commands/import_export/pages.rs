//! A paged range scan that survives server restarts.

use ringwood_api::json::{EntryReply, PageReply};

use crate::client::{Client, ClientError, Range};

use super::retry::Retry;

/// Reads a range in key order. A restarted server may reject the cursor, so after a failure the
/// scan resumes from the last key that it returned.
pub(crate) struct Pages<'a> {
    client: &'a Client,
    retry: &'a Retry,
    range: Range,
    cursor: Option<String>,
    last_key: Option<Vec<u8>>,
    done: bool,
}

impl<'a> Pages<'a> {
    /// Starts a scan of `range`, after `last_key` if one is given.
    pub(crate) fn new(
        client: &'a Client,
        retry: &'a Retry,
        range: Range,
        last_key: Option<Vec<u8>>,
    ) -> Self {
        Self {
            client,
            retry,
            range,
            cursor: None,
            last_key,
            done: false,
        }
    }

    /// Returns the next non-empty page, or `None` at the end.
    ///
    /// # Errors
    /// A permanent error, or the last transient error when the retries time out.
    pub(crate) fn next(&mut self) -> Result<Option<Vec<EntryReply>>, ClientError> {
        while !self.done {
            let warm = self
                .cursor
                .take()
                .and_then(|cursor| self.client.page(&self.range, Some(&cursor)).ok());
            let page = match warm {
                Some(page) => page,
                None => self.seek()?,
            };
            if let Some(last) = page.items.last().and_then(EntryReply::key_bytes) {
                self.last_key = Some(last);
            }
            self.done = page.cursor.is_none();
            self.cursor = page.cursor;
            if !page.items.is_empty() {
                return Ok(Some(page.items));
            }
        }
        Ok(None)
    }

    /// Fetches the page after the last returned key, with retries.
    fn seek(&mut self) -> Result<PageReply, ClientError> {
        if let Some(last) = &self.last_key {
            // Appending a zero byte gives the immediate successor.
            self.range.start = Some([last.as_slice(), &[0]].concat());
        }
        self.retry.run(|| self.client.page(&self.range, None))
    }
}
