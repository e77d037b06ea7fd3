"""A WSGI application. `PUT /USER?TTL` creates a session, and `GET /USER` returns its owner."""

import os
from wsgiref.types import StartResponse, WSGIEnvironment

from ringwood import Client, RingwoodError

client = Client(os.environ["DRILL_URLS"], token=os.environ["DRILL_TOKEN"], ca_file="certs/ca.crt")
sessions = client.namespace(os.environ["DRILL_NAMESPACE"])
# The server forks after this request, so its workers inherit a client with open connections.
sessions.get("settings")


def application(request: WSGIEnvironment, start_response: StartResponse) -> list[bytes]:
    user, status, body = request["PATH_INFO"].lstrip("/"), "200 OK", b""
    try:
        if request["REQUEST_METHOD"] == "PUT":
            sessions.put(user, user, ttl=int(request["QUERY_STRING"]))
        elif entry := sessions.get(user):
            body = entry.value
    except RingwoodError as error:
        status, body = "503 Service Unavailable", str(error).encode()
    start_response(status, [("Worker", str(os.getpid())), ("Content-Length", str(len(body)))])
    return [body]
