//! [`Registry`]: the loaded scripts and the function libraries of one token scope.
//!
//! They are ordinary hashes in a strong namespace, so they are replicated, backed up and exported like
//! other data. `SCOPE` is empty for a token without a scope, and `NAMESPACE#TENANT:PREFIX` otherwise. A
//! namespace without a [tenant](ringwood_node::Policy::tenant) has `NAMESPACE:PREFIX`.
//!
//! | Key | Fields |
//! |---|---|
//! | `scripts:SCOPE` | The source of each script, under its digest |
//! | `functions:SCOPE` | `libraries`: the stored form of [`Libraries`]. `version`: its digest |
//!
//! Each node caches both by digest, so a cached entry is never wrong. Every batch that calls a function
//! reads the version, and so sees each earlier change.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quick_cache::Weighter;
use ringwood_api::error::Code;
use ringwood_node::Namespace;
use ringwood_redis::command::Command;
use ringwood_redis::program::{Batch, pack};
use ringwood_redis::resp::Protocol;
use ringwood_redis::script::{self, Libraries};
use ringwood_types::NamespaceId;

use crate::admin::{Namespaces, SCRIPTS_NAMESPACE as NAMESPACE};
use crate::context::RequestContext;
use crate::data::redis::Redis;
use crate::data::strong::{Strong, Watched};
use crate::error::{Result, ServiceError};
use crate::guard::{Guard, Risk};

const SCRIPTS: &str = "scripts";
const FUNCTIONS: &str = "functions";

/// `SCRIPT LOAD` fails once the scripts of a scope have this many bytes.
const SCRIPTS_LEN_MAX: u64 = 64 << 20;
/// The size of a node's cache, and the estimated memory of an entry apart from its source, in bytes.
const CACHE_LEN: u64 = 8 << 20;
const ENTRY_OVERHEAD: usize = 256;

/// The recently used scripts and libraries of a node.
pub(in crate::data::redis) struct Cache(Mutex<Entries>);

type Entries = quick_cache::unsync::Cache<Key, Entry, Size>;
/// A scope and a digest.
type Key = (Scope, String);

/// The owner of a set of scripts and functions.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct Scope {
    /// The `SCOPE` in the stored keys.
    name: String,
    /// Separates the scripts that `EVAL` has only cached, for which a namespace gets no tenant.
    namespace: Option<NamespaceId>,
}

#[derive(Clone)]
enum Entry {
    Script(Bytes),
    /// With the size of their stored form.
    Libraries(Arc<Libraries>, usize),
}

#[derive(Clone)]
struct Size;

impl Weighter<Key, Entry> for Size {
    fn weight(&self, (scope, _): &Key, entry: &Entry) -> u64 {
        let len = match entry {
            Entry::Script(source) => source.len(),
            Entry::Libraries(_, len) => *len,
        };
        (ENTRY_OVERHEAD + scope.name.len() + len) as u64
    }
}

impl Cache {
    /// Returns the number of entries, and their size in bytes.
    pub(in crate::data::redis) fn usage(&self) -> (usize, u64) {
        let entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        (entries.len(), entries.weight())
    }
}

impl Default for Cache {
    fn default() -> Self {
        Self(Mutex::new(Entries::with_weighter(CACHE_LEN, Size)))
    }
}

pub(super) struct Registry<'a> {
    redis: Redis<'a>,
    context: &'a RequestContext<'a>,
    scope: Scope,
    /// The libraries, if this batch has read them.
    libraries: Option<Arc<Libraries>>,
}

impl<'a> Registry<'a> {
    pub(super) fn new(redis: Redis<'a>, context: &'a RequestContext<'a>) -> Result<Self> {
        let mut scope = Scope::default();
        if let Some(limit) = context.principal().scope() {
            let (name, prefix) = (limit.namespace, limit.prefix);
            let namespace = redis.backend.node.namespace(name)?;
            scope.namespace = Some(namespace.id());
            scope.name = match namespace.policy().tenant {
                Some(tenant) => format!("{name}#{tenant:016x}:{prefix}"),
                None => format!("{name}:{prefix}"),
            };
        }
        Ok(Self {
            redis,
            context,
            scope,
            libraries: None,
        })
    }

    /// Returns the source of a script that is cached or stored.
    pub(super) async fn script(&self, digest: &str) -> Result<Option<Bytes>> {
        if let Some(Entry::Script(source)) = self.cached(digest) {
            return Ok(Some(source));
        }
        Ok(self
            .stored_script(digest)
            .await?
            .inspect(|source| self.remember(digest, source)))
    }

    /// Caches a script on this node only.
    pub(super) fn remember(&self, digest: &str, source: &[u8]) {
        if self.cached(digest).is_none() {
            // The source is a slice of a larger buffer, and would keep all of it.
            let entry = Entry::Script(Bytes::copy_from_slice(source));
            self.cache()
                .insert((self.scope.clone(), digest.to_owned()), entry);
        }
    }

    pub(super) async fn is_stored(&self, digest: &str) -> Result<bool> {
        Ok(self.stored_script(digest).await?.is_some())
    }

    pub(super) async fn store(&self, digest: &str, source: Bytes) -> Result<()> {
        let usage = self
            .run(
                vec!["memory".into(), "usage".into(), self.key(SCRIPTS)],
                &[],
            )
            .await?;
        let usage = usage.and_then(|reply| {
            str::from_utf8(reply.get(1..)?)
                .ok()?
                .trim()
                .parse::<u64>()
                .ok()
        });
        if usage.is_some_and(|len| len >= SCRIPTS_LEN_MAX) {
            let detail = format!(
                "the loaded scripts have reached {SCRIPTS_LEN_MAX} bytes; send SCRIPT FLUSH, and pass \
                 values as arguments instead of generating scripts"
            );
            return Err(ServiceError::new(Code::QuotaExceeded, detail));
        }
        let args = vec![
            "hset".into(),
            self.key(SCRIPTS),
            digest.to_owned().into(),
            source,
        ];
        self.run(args, &[]).await.map(drop)
    }

    pub(super) async fn flush_scripts(&self) -> Result<()> {
        self.flush(SCRIPTS, "SCRIPT FLUSH").await?;
        self.cache().retain(|(scope, _), _| *scope != self.scope);
        Ok(())
    }

    pub(super) async fn libraries(&mut self) -> Result<Arc<Libraries>> {
        let libraries = match self.libraries.take() {
            Some(libraries) => libraries,
            None => self.read_libraries().await?,
        };
        Ok(Arc::clone(self.libraries.insert(libraries)))
    }

    /// Returns the condition that the libraries stay as the next read finds them.
    pub(super) async fn guard_libraries(&mut self) -> Result<Watched> {
        self.libraries = None;
        let namespace = self.namespace().await?;
        let strong = Strong::new(self.redis.backend, self.redis.waiters, &namespace)?;
        strong.watch_key(self.context, self.key(FUNCTIONS)).await
    }

    /// Stores `libraries`. Returns `false` if another client has changed them since the `guard`.
    pub(super) async fn replace_libraries(
        &self,
        libraries: &Libraries,
        guard: Watched,
    ) -> Result<bool> {
        let stored = libraries.encode();
        let mut args = vec!["hset".into(), self.key(FUNCTIONS), "version".into()];
        args.extend([
            Bytes::from(script::digest(&stored)),
            "libraries".into(),
            stored,
        ]);
        Ok(self.run(args, &[guard]).await?.is_some())
    }

    pub(super) async fn flush_libraries(&self) -> Result<()> {
        self.flush(FUNCTIONS, "FUNCTION FLUSH").await
    }

    async fn flush(&self, hash: &str, command: &str) -> Result<()> {
        let namespace = self.namespace().await?;
        let risk = Risk::Namespace(&namespace, "flushed");
        let deletion = Guard::begin(self.redis.backend, self.context, risk, command.to_owned())?;
        let deleted = self.run(vec!["del".into(), self.key(hash)], &[]).await;
        deletion.finish(deleted).map(drop)
    }

    async fn stored_script(&self, digest: &str) -> Result<Option<Bytes>> {
        Ok(self
            .field(SCRIPTS, digest)
            .await?
            .filter(|source| script::digest(source) == digest))
    }

    async fn read_libraries(&self) -> Result<Arc<Libraries>> {
        let version = self.field(FUNCTIONS, "version").await?.unwrap_or_default();
        if let Some(Entry::Libraries(libraries, _)) =
            self.cached(&String::from_utf8_lossy(&version))
        {
            return Ok(libraries);
        }
        let Some(stored) = self.field(FUNCTIONS, "libraries").await? else {
            return Ok(Arc::default());
        };
        let damaged =
            || unusable("the libraries are malformed; send FUNCTION FLUSH, and load them again");
        let libraries = Arc::new(Libraries::decode(&stored).ok_or_else(damaged)?);
        let key = (self.scope.clone(), script::digest(&stored));
        self.cache()
            .insert(key, Entry::Libraries(Arc::clone(&libraries), stored.len()));
        Ok(libraries)
    }

    async fn field(&self, hash: &str, field: &str) -> Result<Option<Bytes>> {
        // In a cluster, only the attempt to create the namespace shows that no other node has done so.
        let backend = self.redis.backend;
        if backend.member().is_none() && backend.node.namespace(NAMESPACE).is_err() {
            return Ok(None);
        }
        let args = vec!["hget".into(), self.key(hash), field.to_owned().into()];
        let reply = match Box::pin(self.run(args, &[])).await {
            Err(error) if error.code() == Code::NamespacesExhausted => return Ok(None),
            Err(error) => return Err(not_applied(&error)),
            Ok(reply) => reply.unwrap_or_default(),
        };
        // A null has only its first line.
        let rest = reply.splitn(2, |byte| *byte == b'\n').nth(1);
        Ok(rest
            .and_then(|rest| rest.strip_suffix(b"\r\n"))
            .map(|value| reply.slice_ref(value)))
    }

    /// Runs a command, and returns its reply in RESP2. Returns `None` if a watched key has changed.
    async fn run(&self, args: Vec<Bytes>, watched: &[Watched]) -> Result<Option<Bytes>> {
        let namespace = self.namespace().await?;
        let strong = Strong::new(self.redis.backend, self.redis.waiters, &namespace)?;
        let command = Command::parse(args).expect("the command is in the table");
        let key = command.keys().next().expect("the command has a key");
        let attempt = |shard| {
            let program = pack(shard, [&command], Protocol::Resp2, Batch::Transaction);
            strong.run(self.context, program, watched)
        };
        match strong
            .on_shard_of(key, &self.context.deadline, attempt)
            .await?
            .output
            .and_then(|mut output| output.pop())
        {
            Some(error) if error.starts_with(b"-") => {
                Err(unusable(String::from_utf8_lossy(&error[1..]).trim()))
            }
            reply => Ok(reply),
        }
    }

    async fn namespace(&self) -> Result<Arc<Namespace>> {
        if let Ok(namespace) = self.redis.backend.node.namespace(NAMESPACE) {
            return Ok(namespace);
        }
        let created =
            Namespaces::new(self.redis.backend).add_built_in_strong(self.context, NAMESPACE);
        Box::pin(created).await.map_err(|error| not_applied(&error))
    }

    fn key(&self, hash: &str) -> Bytes {
        format!("{hash}:{}", self.scope.name).into()
    }

    fn cached(&self, digest: &str) -> Option<Entry> {
        let key = (self.scope.clone(), digest.to_owned());
        self.cache().get(&key).cloned()
    }

    fn cache(&self) -> MutexGuard<'_, Entries> {
        self.redis
            .state
            .scripts
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the error of a step that comes before the client's command, which therefore has not run.
fn not_applied(error: &ServiceError) -> ServiceError {
    ServiceError::new(error.code(), error.to_string())
}

fn unusable(why: &str) -> ServiceError {
    let detail =
        format!("the namespace {NAMESPACE:?}, which stores scripts and functions, reports: {why}");
    ServiceError::new(Code::TransactionInvalid, detail)
}
