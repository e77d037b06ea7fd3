"""Rotates the keys of an encrypted node through the generated client."""

import secrets
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from ringwood_client import Client, models
from ringwood_client.api.default import (
    node_get_get_v_1_cluster_nodes_self,
    node_rotate_data_key_post_v_1_cluster_nodes_self_encryption_rotate_data_key,
    node_rotate_master_key_post_v_1_cluster_nodes_self_encryption_rotate_master_key,
)

from replies import expect


@contextmanager
def key_file() -> Iterator[Path]:
    """Yields the path of a private file with one random key."""
    with tempfile.NamedTemporaryFile() as file:
        path = Path(file.name)
        path.write_text(secrets.token_hex(32))
        yield path


def use_encryption(client: Client, keys: Path) -> None:
    status = expect(models.NodeReply, node_get_get_v_1_cluster_nodes_self.sync(client=client))
    before = expect(models.EncryptionState, status.encryption)
    keys.write_text(f"{secrets.token_hex(32)}\n{keys.read_text()}")
    master = node_rotate_master_key_post_v_1_cluster_nodes_self_encryption_rotate_master_key
    rotated = expect(models.EncryptionState, master.sync(client=client))
    assert rotated.master_key != before.master_key
    data = node_rotate_data_key_post_v_1_cluster_nodes_self_encryption_rotate_data_key
    assert expect(models.EncryptionState, data.sync(client=client)).data_key != before.data_key
