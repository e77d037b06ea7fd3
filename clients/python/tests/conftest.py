"""Runs every test with both clients. `.ci/clients` supplies the node and its `TEST_` variables."""

import asyncio
import inspect
import threading

import pytest

from ringwood import AsyncClient, Client


class Driven:
    """Gives an asynchronous object the blocking API, through an event loop on another thread."""

    def __init__(self, inner, loop):
        self.inner, self.loop = inner, loop

    def __getattr__(self, name):
        member = getattr(self.inner, name)

        def call(*args, **kwargs):
            result = member(*args, **kwargs)
            if inspect.iscoroutine(result):
                result = asyncio.run_coroutine_threadsafe(result, self.loop).result()
            return (
                Driven(result, self.loop) if type(result).__name__.startswith("Async") else result
            )

        return call if callable(member) else member

    def __iter__(self):
        return self

    def __next__(self):
        try:
            return self.__anext__()
        except StopAsyncIteration:
            raise StopIteration from None

    def __enter__(self):
        return self.__aenter__()

    def __exit__(self, *exception):
        self.__aexit__(*exception)


@pytest.fixture(scope="module")
def loop():
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    yield loop
    # A later test forks, and needs the interpreter for itself.
    loop.call_soon_threadsafe(loop.stop)
    thread.join()


@pytest.fixture(params=["blocking", "asyncio"])
def connect(request, loop):
    clients = []

    def connect(addresses, timeout=60, **options):
        if request.param == "blocking":
            clients.append(Client(addresses, timeout=timeout, **options))
        else:
            clients.append(Driven(AsyncClient(addresses, timeout=timeout, **options), loop))
        return clients[-1]

    yield connect
    for client in clients:
        client.close()
