"""Uses roles, positions and the swap of a change of mode through the generated client."""

from functools import partial

from ringwood_client import Client, models
from ringwood_client.api.default import (
    namespace_create_post_v_1_namespaces,
    namespace_drop_delete_v_1_namespaces_ns,
    namespace_fence_post_v_1_namespaces_ns_fence,
    namespace_mode_post_v_1_namespaces_ns_mode,
    namespace_purge_delete_v_1_trash_ns,
    namespace_role_get_get_v_1_namespaces_ns_role,
    namespace_role_set_put_v_1_namespaces_ns_role,
    namespace_swap_post_v_1_namespaces_ns_swap,
    position_get_get_v_1_namespaces_ns_positions_name,
    position_put_put_v_1_namespaces_ns_positions_name,
)

from replies import expect, expect_problem

NS = "switched"


def use_standbys(client: Client) -> None:
    body = models.CreateBody(NS, policy=models.RequestedPolicy(mode="strong"))
    created = namespace_create_post_v_1_namespaces.sync(client=client, body=body)
    expect(models.NamespaceReply, created)
    position(client)
    change_mode(client)
    # The strong original is in the trash, where its shard would disturb the other checks.
    expect(models.PurgeReply, namespace_purge_delete_v_1_trash_ns.sync(NS, client=client))
    dropped = namespace_drop_delete_v_1_namespaces_ns.sync(NS, client=client, purge=True)
    expect(models.DropReply, dropped)


def position(client: Client) -> None:
    put = position_put_put_v_1_namespaces_ns_positions_name.sync
    stored = put(NS, "reader", client=client, body=models.PositionBody("page 7"))
    read = position_get_get_v_1_namespaces_ns_positions_name.sync(NS, "reader", client=client)
    found = expect(models.PositionReply, read)
    assert (found.state, found.serial) == ("page 7", expect(models.PositionReply, stored).serial)


def change_mode(client: Client) -> None:
    """Takes the steps of `namespace set --mode` for a namespace without keys."""
    prepare = namespace_mode_post_v_1_namespaces_ns_mode.sync
    prepared = prepare(NS, client=client, body=models.ModeBody("eventual"))
    copy = finish_loading(client, expect(models.ModeReply, prepared).copy)

    stopped = models.NamespaceRoleType2(models.NamespaceRoleType2State.STOPPED, copy)
    body = models.RoleBody(role(client, NS).current, stopped)
    stop = partial(namespace_role_set_put_v_1_namespaces_ns_role.sync, NS, client=client, body=body)
    source = expect(models.RoleReply, stop()).current
    expect_problem("TERM_ENDED", stop())

    fence = namespace_fence_post_v_1_namespaces_ns_fence.sync
    fenced = fence(NS, client=client, body=models.FenceBody(source))
    assert not expect(models.FenceReply, fenced).unconfirmed

    swap = namespace_swap_post_v_1_namespaces_ns_swap.sync
    swapped = swap(NS, client=client, body=models.SwapBody(copy=copy, source=source))
    assert expect(models.NamespaceReply, swapped).policy.mode == "eventual"


def finish_loading(client: Client, name: str) -> models.TermId:
    """Declares the first copy of a standby complete. Returns its new term."""
    loading = role(client, name)
    standby = expect(models.NamespaceRoleType1, loading.role)
    assert standby["is_loading"], standby
    standby["is_loading"] = False
    body = models.RoleBody(loading.current, standby)
    changed = namespace_role_set_put_v_1_namespaces_ns_role.sync(name, client=client, body=body)
    return expect(models.RoleReply, changed).current


def role(client: Client, name: str) -> models.RoleReply:
    found = namespace_role_get_get_v_1_namespaces_ns_role.sync(name, client=client)
    return expect(models.RoleReply, found)
