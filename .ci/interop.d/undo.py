"""Uses past versions, reverts and the trash through the generated client."""

import time
from base64 import b64decode
from functools import partial
from io import BytesIO

from ringwood_client import Client, models
from ringwood_client.api.default import (
    get_get_v_1_namespaces_ns_kv_key,
    namespace_create_post_v_1_namespaces,
    namespace_drop_delete_v_1_namespaces_ns,
    namespace_purge_delete_v_1_trash_ns,
    namespace_undrop_post_v_1_trash_ns_undrop,
    raw_put_put_v_1_namespaces_ns_raw_key,
    revert_post_v_1_namespaces_ns_revert,
    scan_get_v_1_namespaces_ns_kv,
    trash_list_get_v_1_trash,
    versions_get_v_1_namespaces_ns_versions_key,
)
from ringwood_client.types import File

from replies import expect, expect_problem

NS = "shop"


def use_undo(client: Client) -> None:
    policy = models.RequestedPolicy(mode="strong", keep_versions_seconds=3600)
    body = models.CreateBody(NS, policy=policy)
    created = namespace_create_post_v_1_namespaces.sync(client=client, body=body)
    assert expect(models.NamespaceReply, created).policy.keep_versions_seconds == 3600
    revert(client, overwrite(client))
    trash(client)


def overwrite(client: Client) -> int:
    """Replaces a value and reads the old one. Returns a time at which the old one was current."""
    good = put(client, "good")
    # Times have a resolution of one millisecond, and the two writes need different ones.
    time.sleep(0.05)
    wrong = put(client, "wrong")
    listed = versions_get_v_1_namespaces_ns_versions_key.sync(NS, "tea", client=client)
    versions = expect(models.VersionList, listed).versions
    assert [(one.revision, one.size) for one in versions] == [(wrong, 5), (good, 4)], versions
    before = expect(int, versions[0].time) - 1
    get = partial(get_get_v_1_namespaces_ns_kv_key.sync, NS, "tea", client=client)
    assert decode(get(revision=good)) == "good"
    assert decode(get(at=str(before))) == "good"
    scanned = scan_get_v_1_namespaces_ns_kv.sync(NS, client=client, at=str(before))
    page = expect(models.PageReply, scanned)
    assert (page.at, [decode(item) for item in page.items]) == (before, ["good"]), page
    return before


def revert(client: Client, to: int) -> None:
    step = partial(revert_post_v_1_namespaces_ns_revert.sync, NS, client=client)
    body = partial(models.RevertBody, str(to), prefix="t")
    planned = expect(models.RevertReply, step(body=body(dry_run=True)))
    assert planned.changes == [models.RevertChange(models.RevertAction.RESTORE, key="tea")], planned
    assert value(client, NS) == "wrong"
    done = expect(models.RevertReply, step(body=body(plan=planned.plan)))
    assert (done.to, done.changes, done.cursor) == (to, planned.changes, None), done
    assert value(client, NS) == "good"


def trash(client: Client) -> None:
    drop = partial(namespace_drop_delete_v_1_namespaces_ns.sync, client=client)
    undrop = partial(namespace_undrop_post_v_1_trash_ns_undrop.sync, client=client)
    kept_until = expect(models.DropReply, drop(NS)).kept_until
    [entry] = dropped(client, NS)
    assert (entry.mode, entry.kept_until) == ("strong", kept_until), entry
    expect(models.NamespaceReply, undrop(NS, body=models.UndropBody(as_="back", id=entry.id)))
    assert value(client, "back") == "good"
    assert not dropped(client, NS)

    expect(models.DropReply, drop("back"))
    purged = namespace_purge_delete_v_1_trash_ns.sync("back", client=client)
    assert expect(models.PurgeReply, purged).purged == [entry.id]
    assert not dropped(client, "back")
    expect_problem("NAMESPACE_NOT_FOUND", undrop("back", body=models.UndropBody()))


def put(client: Client, text: str) -> str:
    """Returns the revision of the write."""
    stored = raw_put_put_v_1_namespaces_ns_raw_key.sync_detailed(
        NS, "tea", client=client, body=File(BytesIO(text.encode())), idempotency_key=text
    )
    assert stored.status_code == 204, stored.parsed
    return stored.headers["ETag"].strip('"')


def value(client: Client, namespace: str) -> str:
    return decode(get_get_v_1_namespaces_ns_kv_key.sync(namespace, "tea", client=client))


def decode(reply: object) -> str:
    entry = expect(models.EntryReply, reply)
    assert entry.encoding == models.EntryEncoding.BASE64, entry
    return b64decode(expect(str, entry.value)).decode()


def dropped(client: Client, name: str) -> list[models.DroppedNamespace]:
    listed = expect(models.TrashReply, trash_list_get_v_1_trash.sync(client=client))
    return [entry for entry in listed.namespaces if entry.name == name]
