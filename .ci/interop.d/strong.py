"""Uses the operations of a strong namespace through the generated client."""

import json
from functools import partial
from io import BytesIO

from ringwood_client import Client, models
from ringwood_client.api.default import (
    cluster_shards_get_v_1_cluster_shards,
    collection_edit_post_v_1_namespaces_ns_collections_key,
    collection_get_get_v_1_namespaces_ns_collections_key,
    collection_put_put_v_1_namespaces_ns_collections_key,
    etcd_import_begin_put_v_1_namespaces_ns_etcd_import,
    etcd_import_load_post_v_1_namespaces_ns_etcd_import,
    exists_get_v_1_namespaces_ns_exists_key,
    expire_post_v_1_namespaces_ns_expire_key,
    lease_get_get_v_1_namespaces_ns_leases_id,
    lease_grant_post_v_1_namespaces_ns_leases,
    lease_keep_alive_post_v_1_namespaces_ns_leases_id_keep_alive,
    lease_list_get_v_1_namespaces_ns_leases,
    lease_revoke_delete_v_1_namespaces_ns_leases_id,
    lock_acquire_post_v_1_namespaces_ns_locks_key,
    lock_release_delete_v_1_namespaces_ns_locks_key,
    namespace_create_post_v_1_namespaces,
    patch_apply_post_v_1_namespaces_ns_patches_key,
    patch_get_get_v_1_namespaces_ns_patches_key,
    raw_get_get_v_1_namespaces_ns_raw_key,
    raw_put_put_v_1_namespaces_ns_raw_key,
    scan_get_v_1_namespaces_ns_kv,
    txn_post_v_1_namespaces_ns_txn,
)
from ringwood_client.types import File

from contract import Contract
from replies import expect, expect_problem

NS = "strong"


def use_strong(client: Client, contract: Contract) -> None:
    namespace = models.CreateBody(NS, policy=models.RequestedPolicy(mode="strong"))
    created = namespace_create_post_v_1_namespaces.sync(client=client, body=namespace)
    assert expect(models.NamespaceReply, created).policy.shards == 1
    revision = compare_and_set(client)
    page = expect(models.PageReply, scan_get_v_1_namespaces_ns_kv.sync(NS, client=client))
    transaction(client, revision, expect(str, page.range_token))
    watch(client, contract, expect(str, page.watch_cursor))
    lock(client)
    collection(client)
    copy_by_patch(client)
    shards = cluster_shards_get_v_1_cluster_shards.sync(client=client)
    assert len(expect(models.ShardsReply, shards).shards) == 1
    import_from_etcd(client)


def import_from_etcd(client: Client) -> None:
    begin = etcd_import_begin_put_v_1_namespaces_ns_etcd_import.sync
    expect(models.NamespaceReply, begin("moved", client=client, body=models.EtcdImportBody("9")))
    item = models.EtcdItem(key64="YQ", value="", revision="9", create_revision="9", version_count=1)
    load = etcd_import_load_post_v_1_namespaces_ns_etcd_import.sync
    loaded = load("moved", client=client, body=models.EtcdLoadBody([item]))
    assert int(expect(models.EtcdLoadReply, loaded).revision) > 9


def compare_and_set(client: Client) -> str:
    put = raw_put_put_v_1_namespaces_ns_raw_key.sync_detailed
    # With an idempotency key, a node repeats a write that an election has interrupted.
    claim = partial(put, NS, "a", client=client, if_none_match="*")
    stored = claim(body=File(BytesIO(b"1")), idempotency_key="first")
    assert stored.status_code == 204, stored.parsed
    again = claim(body=File(BytesIO(b"2")), idempotency_key="second")
    expect_problem("PRECONDITION_FAILED", again.parsed)
    get = raw_get_get_v_1_namespaces_ns_raw_key.sync_detailed
    assert get(NS, "a", client=client, read="follower").headers["ETag"] == stored.headers["ETag"]
    expect_problem("KEY_NOT_FOUND", get(NS, "b", client=client).parsed)
    return stored.headers["ETag"].strip('"')


def collection(client: Client) -> None:
    body = models.CollectionBody([models.Element("YQ==")], models.CollectionType.LIST)
    put = collection_put_put_v_1_namespaces_ns_collections_key.sync
    expect(models.WriteReply, put(NS, "list", client=client, body=body, idempotency_key="list"))
    part = collection_get_get_v_1_namespaces_ns_collections_key.sync(NS, "list", client=client)
    assert expect(models.CollectionReply, part).elements == body.elements
    edit = collection_edit_post_v_1_namespaces_ns_collections_key.sync
    append = models.ElementEditBody(models.CollectionType.LIST, new=models.Element("Yg=="))
    expect(models.WriteReply, edit(NS, "list", client=client, body=append))


def copy_by_patch(client: Client) -> None:
    read = patch_get_get_v_1_namespaces_ns_patches_key.sync(NS, "list", client=client)
    body = models.PatchBody(expect(models.PatchReply, read).patch)
    apply = patch_apply_post_v_1_namespaces_ns_patches_key.sync
    expect(models.WriteReply, apply(NS, "copy", client=client, body=body, idempotency_key="copy"))
    get = partial(collection_get_get_v_1_namespaces_ns_collections_key.sync, NS, client=client)
    original, copy = (expect(models.CollectionReply, get(key)) for key in ("list", "copy"))
    assert copy.elements == original.elements


def transaction(client: Client, revision: str, range_token: str) -> None:
    body = models.TxnBody(
        if_=[
            models.TxnCondition(key="a", revision=revision),
            models.TxnCondition(range_=range_token),
        ],
        then=[
            models.TxnOperation(models.TxnOp.INCREMENT, key="a", by=2),
            models.TxnOperation(models.TxnOp.GET, key="a", encoding=models.Encoding.UTF8),
        ],
    )
    for _ in range(2):
        reply = txn_post_v_1_namespaces_ns_txn.sync(
            NS, client=client, body=body, idempotency_key="once"
        )
        incremented, found = expect(models.TxnReply, reply).results
        assert (incremented.total, found.value) == (3, "3")


def watch(client: Client, contract: Contract, cursor: str) -> None:
    """The generated client cannot read a stream, so this uses only its connection and its model."""
    path = f"/v1/namespaces/{NS}/watch"
    with client.get_httpx_client().stream("GET", path, params={"cursor": cursor}) as response:
        for text in response.iter_lines():
            contract.check_line(json.loads(text))
            for event in models.WatchLine.from_dict(json.loads(text)).events:
                assert (event.op, event.key) == (models.EventOp.PUT, "a")
                return
    raise AssertionError("the watch ended without an event")


def lock(client: Client) -> None:
    grant = lease_grant_post_v_1_namespaces_ns_leases.sync
    granted = grant(NS, client=client, body=models.LeaseBody(ttl=600), idempotency_key="grant")
    lease = expect(models.LeaseReply, granted).lease
    acquire = lock_acquire_post_v_1_namespaces_ns_locks_key.sync
    acquired = acquire(NS, "l", client=client, body=models.LockBody(lease))
    token = expect(models.LockReply, acquired).token
    for describe in (
        lease_get_get_v_1_namespaces_ns_leases_id.sync,
        lease_keep_alive_post_v_1_namespaces_ns_leases_id_keep_alive.sync,
    ):
        assert expect(models.LeaseReply, describe(NS, lease, client=client)).keys == 1
    listed = lease_list_get_v_1_namespaces_ns_leases.sync(NS, client=client)
    assert [one.lease for one in expect(models.LeaseList, listed).leases] == [lease]
    expire = expire_post_v_1_namespaces_ns_expire_key.sync
    expiring = expire(NS, "l", client=client, body=models.ExpireBody(ttl=600))
    assert expect(models.WriteReply, expiring).expires_at
    found = exists_get_v_1_namespaces_ns_exists_key.sync(NS, "l", client=client)
    assert expect(models.ExistsReply, found).exists
    release = lock_release_delete_v_1_namespaces_ns_locks_key.sync
    released = release(NS, "l", client=client, token=token, idempotency_key="release")
    expect(models.LockReply, released)
    revoke = lease_revoke_delete_v_1_namespaces_ns_leases_id.sync
    revoked = revoke(NS, lease, client=client, idempotency_key="revoke")
    assert expect(models.RevokeReply, revoked).deleted == 0
