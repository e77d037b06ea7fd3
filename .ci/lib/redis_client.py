"""A small Redis client that returns replies unconverted."""

import socket
from typing import Any

from launcher import HOST, PATIENCE, wait_until


class RefusedError(Exception):
    """An error reply."""


class Client:
    """One connection. Strings are Latin-1, so that they can hold any bytes."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.connect()

    def connect(self) -> None:
        with socket.create_connection((HOST, self.port), PATIENCE) as connection:
            self._file = connection.makefile("rwb")

    def __call__(self, start: str, *rest: object) -> Any:  # noqa: ANN401
        """Runs the command that has the words of `start`, and then the arguments `rest`."""
        args = [*start.split(), *map(str, rest)]
        request = f"*{len(args)}\r\n" + "".join(f"${len(arg)}\r\n{arg}\r\n" for arg in args)
        self._file.write(request.encode("latin-1"))
        self._file.flush()
        return self._read()

    def refuses(self, command: str, text: str) -> bool:
        try:
            self(command)
        except RefusedError as error:
            return text in str(error)
        return False

    def info(self) -> dict[str, str]:
        return dict(line.split(":", 1) for line in self("info").splitlines() if ":" in line)

    def await_info(self, name: str, value: str, seconds: int = PATIENCE) -> None:
        wait_until(f"{name} has {value}", lambda: value in self.info().get(name, ""), seconds)

    def _read(self) -> object:
        line = self._file.readline().decode("latin-1")
        match line[:1], line[1:-2]:
            case "+", text:
                return text
            case "-", text:
                raise RefusedError(text)
            case ":", number:
                return int(number)
            case _, "-1":
                return None
            case "$", size:
                return self._file.read(int(size) + 2)[:-2].decode("latin-1")
            case "*", count:
                return [self._read() for _ in range(int(count))]
        raise ConnectionError(f"the reply starts with {line!r}")
