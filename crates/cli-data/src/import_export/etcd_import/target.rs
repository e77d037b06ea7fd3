//! [`Target`]: the namespace that receives the keys.

use std::mem;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use base64_simd::{STANDARD, URL_SAFE_NO_PAD};
use ringwood_api::error::Code;
use ringwood_api::json::{
    EntryReply, EtcdImportBody, EtcdItem, EtcdLoadBody, Feeder, Following, HomeBody, LeaseBody,
    NamespaceRole,
};
use ringwood_cli_core::client::{Client, ClientError, Range};
use ringwood_cli_core::retry::Retry;
use ringwood_cli_core::ui::output::{self, Format, printable};
use ringwood_client::blocking::Wait;
use ringwood_proto::etcd::KeyValue;
use serde_json::{Value, json};

use super::connection::Connection;
use super::source::{Snapshot, granted_ttl};
use crate::import_export::import::now_ms;
use crate::import_export::term::{self, Term};
use crate::import_export::values;

/// The size of a batch before base64, in which each item counts with an allowance for its JSON.
const BATCH_LEN: usize = 1 << 20;
const ITEM_OVERHEAD: usize = 200;
const PAGE_KEYS: usize = 1000;
/// The settings that pass from a replaced namespace to the new one.
const KEPT_SETTINGS: [&str; 5] = [
    "history_seconds",
    "bytes_max",
    "requests_per_second",
    "value_len_max",
    "keep_versions_seconds",
];

pub(super) struct Target<'a> {
    pub(super) client: Client,
    pub(super) retry: &'a Retry,
    batch_len: usize,
}

/// The keys that are not sent yet.
pub(super) struct Batch<'a> {
    target: &'a Target<'a>,
    keys: Vec<KeyValue>,
    len: usize,
}

impl<'a> Target<'a> {
    pub(super) fn new(client: Client, retry: &'a Retry) -> Result<Self> {
        let batch_len = BATCH_LEN.min(client.limits()?.batch_len / 2);
        Ok(Self {
            client,
            retry,
            batch_len,
        })
    }

    /// Creates the namespace as a loading standby. Only a new one can start above the source's revision,
    /// so an existing one is dropped first. That needs `may_replace` if it is in use.
    pub(super) fn create(
        &self,
        source: &mut Connection<'_>,
        snapshot: &Snapshot,
        may_replace: bool,
        format: Format,
    ) -> Result<()> {
        let admin = self.client.admin();
        let name = self.client.namespace();
        let role = NamespaceRole::Standby(loading(source));
        let old = match self
            .retry
            .run(|| admin.namespace(name).decode_as::<Value>().wait())
        {
            Err(error) if error.is(Code::NamespaceNotFound) => {
                term::check_release(&self.client, self.retry)?;
                return Ok(self.begin(snapshot, &role)?);
            }
            described => described?,
        };
        let mut settings = old["policy"].as_object().cloned().unwrap_or_default();
        settings.retain(|name, value| {
            KEPT_SETTINGS.contains(&name.as_str()) && value.as_u64() > Some(0)
        });
        self.drop_namespace(source, snapshot, may_replace, format)?;
        let recreate = || {
            self.begin(snapshot, &role)?;
            if !settings.is_empty() {
                self.retry
                    .run(|| admin.alter_namespace(name, &settings).wait())?;
            }
            if let Some(region) = old["home"].as_str() {
                let body = HomeBody {
                    region: region.to_owned(),
                    accept_loss: false,
                };
                self.retry.run(|| admin.set_home(name, &body).wait())?;
            }
            anyhow::Ok(())
        };
        recreate().with_context(|| {
            let lost = json!({ "policy": settings, "home": old["home"] });
            format!(
                "namespace {name} was dropped; repeat the import, and restore its settings {lost}"
            )
        })
    }

    pub(super) const fn batch(&self) -> Batch<'_> {
        Batch {
            target: self,
            keys: Vec::new(),
            len: 0,
        }
    }

    /// Passes all keys to `visit`, in order.
    pub(super) fn scan(&self, visit: &mut dyn FnMut(KeyValue) -> Result<()>) -> Result<()> {
        let range = Range {
            page: PAGE_KEYS.min(self.client.limits()?.page_items),
            ..Range::default()
        };
        let mut cursor = None::<String>;
        loop {
            let page = self
                .retry
                .run(|| self.client.calls().page(&range, cursor.as_deref()).wait())?;
            page.items.iter().map(decode).try_for_each(&mut *visit)?;
            cursor = page.cursor;
            if cursor.is_none() {
                return Ok(());
            }
        }
    }

    /// Grants the lease `id`, unless an earlier attempt has done so.
    pub(super) fn grant(&self, id: i64, ttl_seconds: u64) -> Result<()> {
        let body = LeaseBody {
            ttl: ttl_seconds.into(),
            id: Some(quoted(id)),
            ..LeaseBody::default()
        };
        match self.retry.run(|| self.client.calls().grant(&body).wait()) {
            Err(error) if !error.is(Code::LeaseExists) => Err(error.into()),
            _ => Ok(()),
        }
    }

    fn begin(&self, snapshot: &Snapshot, role: &NamespaceRole) -> Result<(), ClientError> {
        let body = EtcdImportBody {
            revision: quoted(snapshot.revision),
            role: role.clone(),
        };
        let admin = self.client.admin();
        let begin = || {
            admin
                .begin_etcd_import(self.client.namespace(), &body)
                .wait()
        };
        self.retry.run(begin).map(drop)
    }

    fn drop_namespace(
        &self,
        source: &mut Connection<'_>,
        snapshot: &Snapshot,
        may_replace: bool,
        format: Format,
    ) -> Result<()> {
        let admin = self.client.admin();
        let name = self.client.namespace();
        let first = Range {
            keys_only: true,
            page: 1,
            ..Range::default()
        };
        let seen = term::read_role(&self.client, self.retry)?;
        // No client has used the partial copy of a failed import.
        let is_partial = matches!(&seen.role, NamespaceRole::Standby(following)
            if following.feeder == Feeder::EtcdImport && following.is_loading);
        ensure!(
            may_replace || is_partial || seen.role == NamespaceRole::Primary,
            "another command feeds namespace {name}, or is switching it; --replace drops it"
        );
        // A loading standby serves only the reads that name its term.
        let reader = self.client.with_term(&seen.current)?;
        let page = self.retry.run(|| reader.page(&first, None))?;
        if !page.items.is_empty() || page.cursor.is_some() {
            ensure!(
                may_replace || is_partial,
                "namespace {name} already has keys; --replace drops it"
            );
            ensure!(
                snapshot.keys > 0,
                "the source is empty, but namespace {name} has keys; if the URL is right, drop the \
                 namespace yourself"
            );
            let own = Self::new(reader, self.retry)?;
            ensure!(
                is_partial || !own.is(source)?,
                "the source is namespace {name} itself"
            );
        }
        let tokens = self.retry.run(|| admin.tokens().wait())?.tokens.into_iter();
        let tokens = tokens.filter(|one| one.namespace.as_deref() == Some(name));
        let tokens = Vec::from_iter(tokens.map(|one| one.name)).join(", ");
        ensure!(
            may_replace || tokens.is_empty(),
            "the import must create namespace {name} again, which revokes its tokens ({tokens}); pass \
             --replace, and create them again afterwards"
        );
        // ORDER: a server that cannot import, as during an upgrade, must refuse before the drop.
        match self.begin(snapshot, &NamespaceRole::Standby(loading(source))) {
            Err(error) if error.is(Code::NamespaceExists) || error.is(Code::OtherKind) => {}
            begun => begun.context("nothing was imported")?,
        }
        admin.drop_namespace(name).wait()?;
        if !tokens.is_empty() {
            output::warn(
                format,
                &format!("create the revoked tokens again: {tokens}"),
            );
        }
        Ok(())
    }

    /// Returns whether `source` is the etcd port of this namespace, where a new lease shows at once.
    fn is(&self, source: &mut Connection<'_>) -> Result<bool> {
        let id = now_ms().cast_signed();
        if !self.retry.run(|| self.client.is_strong())? {
            return Ok(false);
        }
        self.grant(id, 60)?;
        Ok(granted_ttl(source, id)?.is_some())
    }
}

impl Batch<'_> {
    pub(super) fn push(&mut self, one: KeyValue) -> Result<()> {
        let len = one.key.len() + one.value.len() + ITEM_OVERHEAD;
        if self.len + len > self.target.batch_len {
            self.send()?;
        }
        self.len += len;
        self.keys.push(one);
        Ok(())
    }

    pub(super) fn send(&mut self) -> Result<()> {
        let Target { client, retry, .. } = self.target;
        let keys = mem::take(&mut self.keys);
        self.len = 0;
        let Some((first, last)) = keys.first().zip(keys.last()) else {
            return Ok(());
        };
        let body = EtcdLoadBody {
            items: keys.iter().map(encode).collect(),
        };
        let loaded = retry.run(|| {
            client
                .admin()
                .load_etcd_keys(client.namespace(), &body)
                .wait()
        });
        loaded.map(drop).with_context(|| {
            format!(
                "cannot store the keys from {} to {}",
                printable(&first.key),
                printable(&last.key)
            )
        })
    }
}

/// Takes a term of the new namespace of `client`, which ends any other import into it.
pub(super) fn begin_term(
    client: &Client,
    retry: &Arc<Retry>,
    source: &Connection<'_>,
) -> Result<Term> {
    let seen = term::read_role(client, retry)?;
    let term = Term::take(client, retry, &seen, loading(source))?;
    term.fence()?;
    Ok(term)
}

/// Returns the state of a standby that is loading the keys of `source`.
fn loading(source: &Connection<'_>) -> Following {
    Following {
        feeder: Feeder::EtcdImport,
        urls: source.urls(),
        is_loading: true,
        ..Following::default()
    }
}

fn encode(one: &KeyValue) -> EtcdItem {
    EtcdItem {
        key64: URL_SAFE_NO_PAD.encode_to_string(&one.key),
        value: STANDARD.encode_to_string(&one.value),
        revision: quoted(one.mod_revision),
        create_revision: quoted(one.create_revision),
        version_count: one.version.cast_unsigned(),
        lease: (one.lease != 0).then(|| quoted(one.lease)),
    }
}

fn decode(entry: &EntryReply) -> KeyValue {
    let number = |text: Option<&str>| {
        text.and_then(|text| text.parse().ok())
            .map_or(0, u64::cast_signed)
    };
    KeyValue {
        key: entry.key_bytes().unwrap_or_default().into(),
        value: values::decode(entry).unwrap_or_default().into(),
        mod_revision: number(entry.revision.as_deref()),
        create_revision: number(entry.create_revision.as_deref()),
        version: entry.version_count.map_or(0, u64::cast_signed),
        lease: number(entry.lease.as_deref()),
    }
}

/// Returns a revision or a lease id of etcd in the form of the HTTP API, where both are unsigned.
fn quoted(number: i64) -> Value {
    number.cast_unsigned().to_string().into()
}
