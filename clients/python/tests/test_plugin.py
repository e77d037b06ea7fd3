"""Tests the fixtures that the package offers to pytest."""

import socket
from urllib.parse import urlsplit

import pytest


@pytest.mark.parametrize("value", ["first", "second"])
def test_each_test_gets_an_empty_strong_namespace(ringwood_client, value):
    default = ringwood_client.namespace("default")
    assert default.get("key") is None
    default.put("key", value, if_revision=0)
    assert default.get("key").text == value


def test_redis_url_accepts_commands(ringwood_server):
    url = urlsplit(ringwood_server.redis_url)
    with socket.create_connection((url.hostname, url.port), timeout=60) as connection:
        connection.sendall(b"*1\r\n$4\r\nPING\r\n")
        assert connection.recv(7) == b"+PONG\r\n"


def test_node_ignores_the_users_data_directory(request, monkeypatch, tmp_path):
    monkeypatch.setenv("RINGWOOD_DATA_DIR", str(tmp_path))
    request.getfixturevalue("ringwood_server")
    assert not list(tmp_path.iterdir())


def test_failed_start_shows_the_output(request, monkeypatch, tmp_path):
    program = tmp_path / "ringwood"
    program.write_text("#!/bin/sh\necho the disk is full >&2\n")
    program.chmod(0o755)
    monkeypatch.setattr(request.config.option, "ringwood_binary", program)
    with pytest.raises(pytest.fail.Exception, match="the disk is full"):
        request.getfixturevalue("ringwood_server")


def test_missing_program_is_named(request, monkeypatch, tmp_path):
    monkeypatch.setattr(request.config.option, "ringwood_binary", tmp_path / "missing")
    with pytest.raises(pytest.fail.Exception, match="missing is not an executable file"):
        request.getfixturevalue("ringwood_server")
