"""Compares every response with the OpenAPI document.

A generated client accepts much that the document forbids, such as a value that matches two branches
of a `oneOf`. Clients from other generators do not.
"""

import re
from typing import Any

import httpx
from jsonschema import Draft202012Validator

# Headers of the transport and of browser protections, which the document need not describe.
UNDESCRIBED_HEADERS = {
    "content-length",
    "content-security-policy",
    "content-type",
    "date",
    "transfer-encoding",
    "x-content-type-options",
}
STREAM = "application/x-ndjson"


class Contract:
    """An OpenAPI document, and the operations of it that have been used."""

    def __init__(self, document: dict[str, Any]) -> None:
        self._paths: dict[str, dict[str, Any]] = document["paths"]
        self._components = document["components"]
        self._used: set[str] = set()

    def check(self, response: httpx.Response) -> None:
        """Fails unless the document describes the status, headers and body of the response."""
        operation = self._operation(response.request)
        name = f"{operation['operationId']} ({response.status_code})"
        self._used.add(action(operation))
        fallback = operation["responses"]["default"] if response.is_error else None
        described = operation["responses"].get(str(response.status_code), fallback)
        assert described, f"{name}: the status is not described"

        known = UNDESCRIBED_HEADERS | {header.lower() for header in described["headers"]}
        unknown = set(response.headers) - known
        assert not unknown, f"{name}: the headers {unknown} are not described"

        if STREAM in described.get("content", {}):
            # The body never ends. Its reader passes each line to `check_line`.
            assert response.headers["content-type"] == STREAM, name
            return
        assert bool(response.read()) == ("content" in described), f"{name}: wrong presence of body"
        for media_type, content in described.get("content", {}).items():
            assert response.headers["content-type"].startswith(media_type), name
            if media_type.endswith("json"):
                schema = {**content["schema"], "components": self._components}
                Draft202012Validator(schema).validate(response.json())

    def check_line(self, line: object) -> None:
        """Fails unless the document describes a line of a watch."""
        schema = {"$ref": "#/components/schemas/WatchLine", "components": self._components}
        Draft202012Validator(schema).validate(line)

    def unused_actions(self) -> set[str]:
        """Returns the kinds of operation that no response has come from."""
        offered = {action(one) for methods in self._paths.values() for one in methods.values()}
        return offered - self._used

    def _operation(self, request: httpx.Request) -> dict[str, Any]:
        path, method = request.url.raw_path.decode().partition("?")[0], request.method.lower()
        matching = [
            template
            for template in self._paths
            if re.fullmatch(
                re.sub("{ns}|{id}|{name}", "[^/]+", template).replace("{key}", ".*"), path
            )
        ]
        # A literal path wins over a template.
        best = min(matching, key=lambda template: template.count("{"))
        operation: dict[str, Any] = self._paths[best][method]
        return operation


def action(operation: dict[str, Any]) -> str:
    """Returns the part of an operation's id that all its paths share, such as `raw_get`."""
    return re.split("_[A-Z]", str(operation["operationId"]))[0]
