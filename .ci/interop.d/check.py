"""Uses every kind of operation through the generated client, and checks the metrics.

The checks run on a standalone node and on a member of a cluster, whose responses have more fields.

Usage: check.py BINARY
"""

import sys
from pathlib import Path

import httpx
from ringwood_client import Client
from ringwood_client.api.default import get_get_v_1_kv_key, metrics_get_metrics

import admin
from backups import use_backups
from contract import Contract
from data import use_data
from encryption import key_file, use_encryption
from launcher import PATIENCE, Node, node
from metrics import check_metrics
from replies import expect, expect_problem
from standbys import use_standbys
from strong import use_strong
from undo import use_undo


def main(binary: Path) -> None:
    with node(binary) as standalone:
        contract = Contract(httpx.get(f"{standalone.url}/openapi.json", trust_env=False).json())
        with connect(standalone, contract) as client:
            use_any_node(client)
            # A backup job would block the change of mode.
            use_standbys(client)
            use_backups(client)
            use_strong(client, contract)
            use_undo(client)
            check_metrics(scrape(client))
    print("standalone node: ok")

    with node(binary, name="n1", peer_port=0) as founder, connect(founder, contract) as client:
        seed = admin.members(client)[0].peer_address
        with node(binary, "--join", seed, name="n2", peer_port=0):
            admin.replicate_on_two_nodes(client)
            use_any_node(client)
            admin.use_cluster_changes(client)
            use_strong(client, contract)
            use_undo(client)
            use_standbys(client)
            too_many = get_get_v_1_kv_key.sync("batch", client=client, r=3)
            expect_problem("INSUFFICIENT_REPLICAS", too_many)
            check_metrics(
                scrape(client),
                "ringwood_peer_request_duration_seconds_count",
                "ringwood_quorum_failures_total",
            )
    print("cluster member: ok")

    with (
        key_file() as keys,
        node(binary, "--encryption-key-file", keys) as encrypted,
        connect(encrypted, contract) as client,
    ):
        use_encryption(client, keys)
        check_metrics(scrape(client), "ringwood_encryption_keys_info")
    print("encrypted node: ok")

    unused = contract.unused_actions()
    assert not unused, f"add a check that uses each of these operations: {sorted(unused)}"


def connect(server: Node, contract: Contract) -> Client:
    """Returns a client that compares each response with the contract."""
    options = {"event_hooks": {"response": [contract.check]}, "trust_env": False}
    return Client(server.url, timeout=httpx.Timeout(PATIENCE), httpx_args=options)


def use_any_node(client: Client) -> None:
    use_data(client)
    admin.use_namespaces(client)
    admin.use_tokens(client)
    admin.use_node(client)
    admin.use_cluster_views(client)
    admin.use_diagnostics(client)


def scrape(client: Client) -> str:
    return expect(str, metrics_get_metrics.sync(client=client))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
