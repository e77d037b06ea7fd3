"""Uses the administrative operations through the generated client."""

import tempfile

from ringwood_client import Client, models
from ringwood_client.api.default import (
    cluster_accept_loss_post_v_1_cluster_accept_loss,
    cluster_apply_post_v_1_cluster_apply,
    cluster_can_stop_get_v_1_cluster_can_stop,
    cluster_cancel_post_v_1_cluster_cancel,
    cluster_events_get_v_1_cluster_events,
    cluster_findings_get_v_1_cluster_findings,
    cluster_get_get_v_1_cluster,
    cluster_history_get_v_1_cluster_history,
    cluster_hot_keys_get_v_1_cluster_hot_keys,
    cluster_leave_post_v_1_cluster_leave,
    cluster_maintenance_post_v_1_cluster_maintenance,
    cluster_moves_get_v_1_cluster_moves,
    cluster_node_stats_get_v_1_cluster_node_stats,
    cluster_nodes_get_v_1_cluster_nodes,
    cluster_partitions_get_v_1_cluster_partitions,
    cluster_plan_post_v_1_cluster_plan,
    cluster_quotas_get_v_1_cluster_quotas,
    cluster_rebalance_post_v_1_cluster_rebalance,
    cluster_regions_get_v_1_cluster_regions,
    cluster_remove_post_v_1_cluster_remove,
    cluster_remove_region_post_v_1_cluster_regions_name_remove,
    cluster_repair_post_v_1_cluster_repair,
    cluster_replace_post_v_1_cluster_replace,
    cluster_ring_get_v_1_cluster_ring,
    cluster_set_put_v_1_cluster_settings,
    cluster_settings_get_v_1_cluster_settings,
    cluster_sizes_get_v_1_cluster_sizes,
    cluster_slow_requests_get_v_1_cluster_slow_requests,
    cluster_stay_post_v_1_cluster_stay,
    cluster_upgrade_finish_post_v_1_cluster_upgrade_finish,
    cluster_upgrade_hold_post_v_1_cluster_upgrade_hold,
    cluster_waive_post_v_1_cluster_waive,
    cluster_where_get_v_1_cluster_where,
    livez_get_livez,
    namespace_create_post_v_1_namespaces,
    namespace_drop_delete_v_1_namespaces_ns,
    namespace_get_get_v_1_namespaces_ns,
    namespace_home_post_v_1_namespaces_ns_home,
    namespace_list_get_v_1_namespaces,
    namespace_set_put_v_1_namespaces_ns,
    namespace_split_post_v_1_namespaces_ns_split,
    node_checkpoint_post_v_1_cluster_nodes_self_checkpoint,
    node_compact_post_v_1_cluster_nodes_self_compact,
    node_config_get_v_1_cluster_nodes_self_config,
    node_get_get_v_1_cluster_nodes_self,
    node_leadership_get_v_1_cluster_nodes_self_leadership,
    node_verify_post_v_1_cluster_nodes_self_verify,
    openapi_get_openapi_json,
    readyz_get_readyz,
    syncz_get_syncz,
    token_create_post_v_1_tokens,
    token_list_get_v_1_tokens,
    token_revoke_delete_v_1_tokens_name,
    welcome_get,
    whoami_get_v_1_whoami,
)

from launcher import wait_until
from replies import expect, expect_problem


def use_namespaces(client: Client) -> None:
    body = models.CreateBody("pets", policy=models.RequestedPolicy(default_ttl=60))
    created = namespace_create_post_v_1_namespaces.sync(client=client, body=body)
    assert expect(models.NamespaceReply, created).policy.default_ttl == 60
    change = models.PolicyChange(default_ttl=None, read_consistency=None)
    namespace_set_put_v_1_namespaces_ns.sync("pets", client=client, body=change)
    changed = namespace_get_get_v_1_namespaces_ns.sync("pets", client=client)
    assert expect(models.NamespaceReply, changed).policy.default_ttl is None
    listed = expect(models.NamespaceList, namespace_list_get_v_1_namespaces.sync(client=client))
    assert "pets" in [namespace.name for namespace in listed.namespaces]
    home = models.HomeBody("us")
    moved = namespace_home_post_v_1_namespaces_ns_home.sync("pets", client=client, body=home)
    expect_problem("OTHER_KIND", moved)
    step = models.SplitBody()
    split = namespace_split_post_v_1_namespaces_ns_split.sync("pets", client=client, body=step)
    expect_problem("OTHER_KIND", split)
    expect(models.DropReply, namespace_drop_delete_v_1_namespaces_ns.sync("pets", client=client))


def use_tokens(client: Client) -> None:
    body = models.TokenBody("app", models.Role.READER, namespace="default", expires_in=60)
    created = token_create_post_v_1_tokens.sync(client=client, body=body)
    assert expect(models.NewTokenReply, created).token.startswith("rwt_")
    listed = expect(models.TokenList, token_list_get_v_1_tokens.sync(client=client))
    assert [(token.name, token.namespace) for token in listed.tokens] == [("app", "default")]
    expect(models.RevokeTokenReply, token_revoke_delete_v_1_tokens_name.sync("app", client=client))
    me = expect(models.WhoAmIReply, whoami_get_v_1_whoami.sync(client=client))
    assert me.role == models.Role.ADMIN


def use_node(client: Client) -> None:
    status = expect(models.NodeReply, node_get_get_v_1_cluster_nodes_self.sync(client=client))
    assert status.state == models.NodeState.READY
    leadership = node_leadership_get_v_1_cluster_nodes_self_leadership.sync(client=client)
    expect(models.LeadershipReply, leadership)
    compacted = node_compact_post_v_1_cluster_nodes_self_compact.sync(client=client)
    assert expect(models.CompactReply, compacted).bytes_after > 0
    report = node_verify_post_v_1_cluster_nodes_self_verify.sync(client=client)
    assert expect(models.VerifyReply, report).status == "clean"
    with tempfile.TemporaryDirectory() as folder:
        body = models.CheckpointBody(folder)
        copy = node_checkpoint_post_v_1_cluster_nodes_self_checkpoint.sync(client=client, body=body)
        expect(models.CheckpointReply, copy)
    assert livez_get_livez.sync(client=client) == "ok\n"
    assert readyz_get_readyz.sync(client=client) == "ready\n"
    assert syncz_get_syncz.sync(client=client) == "ready\n"
    assert "Ringwood" in expect(str, welcome_get.sync(client=client))
    assert openapi_get_openapi_json.sync_detailed(client=client).status_code == 200


def use_cluster_views(client: Client) -> None:
    expect(models.ClusterReply, cluster_get_get_v_1_cluster.sync(client=client))
    expect(models.MovesReply, cluster_moves_get_v_1_cluster_moves.sync(client=client))
    expect(models.SettingsReply, cluster_settings_get_v_1_cluster_settings.sync(client=client))
    partitions = cluster_partitions_get_v_1_cluster_partitions.sync(client=client)
    assert expect(models.PartitionsReply, partitions).partitions
    assert expect(models.RingReply, cluster_ring_get_v_1_cluster_ring.sync(client=client)).seed
    where = cluster_where_get_v_1_cluster_where.sync(client=client, key="batch", versions=True)
    expect(models.WhereReply, where)
    hot_keys = cluster_hot_keys_get_v_1_cluster_hot_keys.sync(client=client, limit=5)
    assert expect(models.HotKeysReply, hot_keys).nodes_reporting > 0
    history = cluster_history_get_v_1_cluster_history.sync(client=client, seconds=10)
    assert len(expect(models.HistoryReply, history).series["reads_per_second"]) == 5
    expect(models.FindingsReply, cluster_findings_get_v_1_cluster_findings.sync(client=client))
    expect(models.QuotasReply, cluster_quotas_get_v_1_cluster_quotas.sync(client=client))
    expect(models.SizesReply, cluster_sizes_get_v_1_cluster_sizes.sync(client=client))
    assert cluster_regions_get_v_1_cluster_regions.sync(client=client) == []
    assert members(client)


def use_diagnostics(client: Client) -> None:
    events = cluster_events_get_v_1_cluster_events.sync(client=client, limit=5)
    assert len(expect(models.EventsReply, events).events) <= 5
    stats = cluster_node_stats_get_v_1_cluster_node_stats.sync(client=client, seconds=10)
    assert not expect(models.NodeStatsReply, stats).outdated
    slow = cluster_slow_requests_get_v_1_cluster_slow_requests.sync(client=client, limit=5)
    assert expect(models.SlowRequestsReply, slow).nodes_reporting > 0
    config = node_config_get_v_1_cluster_nodes_self_config.sync(client=client)
    assert expect(models.ConfigReply, config).settings


def members(client: Client) -> list[models.NodeRow]:
    return expect(models.NodesReply, cluster_nodes_get_v_1_cluster_nodes.sync(client=client)).nodes


def replicate_on_two_nodes(client: Client) -> None:
    """Gives a cluster of two nodes a replica of every partition on each of them."""
    body = models.SettingsBody(replicas=2)
    settings = cluster_set_put_v_1_cluster_settings.sync(client=client, body=body)
    assert expect(models.SettingsReply, settings).replicas == 2
    expect(models.ChangeReply, cluster_rebalance_post_v_1_cluster_rebalance.sync(client=client))

    def is_replicated() -> bool:
        summary = expect(models.ClusterReply, cluster_get_get_v_1_cluster.sync(client=client))
        expect(models.MovesReply, cluster_moves_get_v_1_cluster_moves.sync(client=client))
        return summary.moves == 0 and summary.partitions_under_replicated == 0

    wait_until("every partition has two replicas", is_replicated)


def use_cluster_changes(client: Client) -> None:
    """Needs a settled cluster of the nodes `n1` and `n2`, and leaves it as it is."""
    plan = expect(models.PlanReply, cluster_plan_post_v_1_cluster_plan.sync(client=client))
    second = models.NodeBody("n2")
    for reply in (
        cluster_apply_post_v_1_cluster_apply.sync(
            client=client, body=models.ApplyBody(plan.based_on)
        ),
        cluster_cancel_post_v_1_cluster_cancel.sync(client=client),
        cluster_stay_post_v_1_cluster_stay.sync(client=client, body=second),
        cluster_accept_loss_post_v_1_cluster_accept_loss.sync(client=client),
    ):
        expect(models.ChangeReply, reply)
    expect(models.RepairReply, cluster_repair_post_v_1_cluster_repair.sync(client=client))
    verdict = cluster_can_stop_get_v_1_cluster_can_stop.sync(client=client, nodes="n1,n2")
    assert expect(models.CanStopReply, verdict).risks
    end = models.MaintenanceBody(node="n2", seconds=0)
    window = cluster_maintenance_post_v_1_cluster_maintenance.sync(client=client, body=end)
    assert expect(models.MaintenanceReply, window).until is None
    waiver = models.WaiveBody(protections=["audit-log"], cancel=True)
    protections = cluster_waive_post_v_1_cluster_waive.sync(client=client, body=waiver)
    assert not expect(models.ProtectionsReply, protections).waived
    held = cluster_upgrade_hold_post_v_1_cluster_upgrade_hold.sync(client=client)
    assert expect(models.UpgradeReply, held).held
    finished = cluster_upgrade_finish_post_v_1_cluster_upgrade_finish.sync(client=client)
    assert not expect(models.UpgradeReply, finished).held

    left = cluster_leave_post_v_1_cluster_leave.sync(client=client, body=second)
    expect_problem("TOO_FEW_NODES", left)
    removed = cluster_remove_post_v_1_cluster_remove.sync(client=client, body=second)
    expect_problem("NODE_LIVES", removed)
    replacement = models.ReplaceBody(old="n2", new="n3")
    replaced = cluster_replace_post_v_1_cluster_replace.sync(client=client, body=replacement)
    expect_problem("NODE_NOT_FOUND", replaced)
    region = cluster_remove_region_post_v_1_cluster_regions_name_remove.sync("us", client=client)
    expect_problem("REGION_NOT_FOUND", region)
