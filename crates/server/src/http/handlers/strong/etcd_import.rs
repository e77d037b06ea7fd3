//! Handlers for `/etcd-import`, which fills a new namespace with the keys and revisions of an etcd.

use ringwood_api::json::{Encoding, EtcdImportBody, EtcdItem, EtcdLoadBody, EtcdLoadReply};
use ringwood_service::auth::Operation;
use ringwood_strong::model::{Item, Record};

use crate::http::handlers::call::Call;
use crate::http::request::json::{decode_key, decode_value, parse};
use crate::http::request::strong::{lease_field, revision_field};
use crate::http::response::problem::Result;
use crate::http::response::{FullResponse, json};

actions! {
    /// Create a namespace whose revisions continue those of an etcd
    PUT "/v1/namespaces/{ns}/etcd-import" => begin,
        "etcd_import_begin" AdminWrite NamespaceCreate, body: json::<EtcdImportBody>(),
        reply: json::<NamespaceReply>();
    /// Store keys with the revisions that they have in etcd
    POST "/v1/namespaces/{ns}/etcd-import" => load,
        "etcd_import_load" AdminWrite NamespaceSet, body: json::<EtcdLoadBody>(),
        reply: json::<EtcdLoadReply>();
}

async fn begin(call: &mut Call<'_>) -> Result<FullResponse> {
    let name = call.namespace_name()?.unwrap_or_default();
    let body: EtcdImportBody = call.arguments().await?;
    let revision = revision_field("revision", &body.revision)?;
    let service = &call.app.service;
    let namespace = service
        .begin_etcd_import(&call.context, &name, revision, &body.role)
        .await?;
    let namespaces = service.namespaces();
    Ok(json::ok(
        &namespaces.describe(&call.context, &namespace).await?,
    ))
}

async fn load(call: &mut Call<'_>) -> Result<FullResponse> {
    // The route needs an administrator. It also writes keys, so the term of a feeder applies to it.
    let administered = call.namespace()?;
    let namespaces = call.app.service.namespaces();
    let namespace = namespaces.resolve(&call.context, Operation::Txn, Some(administered.name()))?;
    call.query.finish()?;
    let received = call.read_elements().await?;
    let body: EtcdLoadBody = parse(&received.bytes)?;
    let items = body.items.into_iter().map(decode).collect::<Result<_>>()?;
    let revision = call
        .app
        .service
        .etcd(&namespace)?
        .load(&call.context, items)
        .await?;
    Ok(json::ok(&EtcdLoadReply {
        revision: revision.to_string(),
    }))
}

fn decode(item: EtcdItem) -> Result<Item> {
    let record = Record {
        revision: revision_field("revision", &item.revision)?,
        created: revision_field("create_revision", &item.create_revision)?,
        version: item.version_count,
        lease: item.lease.map(|id| lease_field("lease", &id)).transpose()?,
        expires_at: None,
        index_lead: 0,
        content_type: None,
        value: decode_value(item.value, Encoding::Base64)?,
        collection: None,
    };
    let key = decode_key(None, Some(&item.key64))?;
    Ok(Item { key, record })
}
