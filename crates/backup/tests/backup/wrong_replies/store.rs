//! A store that gives wrong replies to chosen requests.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Mutex;

use bytes::Bytes;
use ringwood_backup::{Fetched, Store, StoreError};

use crate::support::Memory;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    Put,
    Get,
    List,
    Delete,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Wrong {
    /// A 404 that is not true. The request has no effect.
    NotFound,
    /// A 403.
    Forbidden,
    /// A 503.
    Unavailable,
    /// The request takes effect, but its reply is lost.
    Lost,
    /// The body has fewer bytes than the reply declares.
    ShortBody,
    /// The body is cut short, and the reply declares that length.
    ShortObject,
    /// A listing shows these objects instead of the present ones.
    Stale(Vec<String>),
}

impl Wrong {
    pub(super) fn applies_to(&self, verb: Verb) -> bool {
        match self {
            Self::ShortBody | Self::ShortObject => verb == Verb::Get,
            Self::Stale(_) => verb == Verb::List,
            _ => true,
        }
    }
}

/// The requests that get the wrong reply.
pub(super) enum Victim {
    None,
    /// The request with this number. The first one has the number 0.
    Number(usize),
    /// Every request with this verb, for this object or folder.
    Every(Verb, String),
}

pub(super) struct Faulty {
    pub(super) memory: Memory,
    victim: Victim,
    wrong: Wrong,
    requests: Mutex<Vec<(Verb, String)>>,
}

impl Faulty {
    pub(super) fn new(memory: &Memory, victim: Victim, wrong: Wrong) -> Self {
        Self {
            memory: Memory::with(memory.objects()),
            victim,
            wrong,
            requests: Mutex::default(),
        }
    }

    /// Returns the verb and the object or folder of each request so far.
    pub(super) fn requests(&self) -> Vec<(Verb, String)> {
        self.requests.lock().unwrap().clone()
    }

    pub(super) fn names(&self) -> BTreeSet<String> {
        self.memory.objects().into_keys().collect()
    }

    /// Runs a request. Returns its true reply, and the way in which the caller must still falsify it.
    async fn request<T>(
        &self,
        verb: Verb,
        name: &str,
        effect: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<(T, Option<&Wrong>), StoreError> {
        let is_victim = match &self.victim {
            Victim::None => false,
            Victim::Number(number) => *number == self.requests.lock().unwrap().len(),
            Victim::Every(wanted, object) => *wanted == verb && object == name,
        };
        self.requests.lock().unwrap().push((verb, name.to_owned()));
        match is_victim.then_some(&self.wrong) {
            Some(Wrong::NotFound) => Err(StoreError::NotFound),
            Some(Wrong::Forbidden) => Err(StoreError::Refused("403".to_owned())),
            Some(Wrong::Unavailable) => Err(StoreError::Unavailable("503".to_owned())),
            Some(Wrong::Lost) => {
                drop(effect.await);
                Err(StoreError::Unavailable("no reply".to_owned()))
            }
            wrong => Ok((effect.await?, wrong)),
        }
    }
}

impl Store for Faulty {
    async fn put(&self, name: &str, content: Bytes) -> Result<(), StoreError> {
        let effect = self.memory.put(name, content);
        self.request(Verb::Put, name, effect).await.map(drop)
    }

    async fn get(&self, name: &str, len: Option<u64>) -> Result<Fetched, StoreError> {
        let effect = self.memory.get(name, len);
        let (mut fetched, wrong) = self.request(Verb::Get, name, effect).await?;
        if wrong.is_some() {
            fetched.content.truncate(fetched.content.len() / 2);
        }
        if wrong == Some(&Wrong::ShortObject) && len.is_none() {
            fetched.object_len /= 2;
        }
        Ok(fetched)
    }

    async fn get_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, StoreError> {
        let effect = self.memory.get_range(name, range);
        let (mut content, wrong) = self.request(Verb::Get, name, effect).await?;
        if wrong.is_some() {
            content.truncate(content.len() / 2);
        }
        Ok(content)
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, StoreError> {
        let effect = self.memory.list(folder);
        let (mut names, wrong) = self.request(Verb::List, folder, effect).await?;
        if let Some(Wrong::Stale(stale)) = wrong {
            names.clone_from(stale);
            names.retain(|name| name.starts_with(&format!("{folder}/")));
        }
        Ok(names)
    }

    async fn delete(&self, name: &str) -> Result<(), StoreError> {
        let effect = self.memory.delete(name);
        self.request(Verb::Delete, name, effect).await.map(drop)
    }
}
