"""The TLS context of a client, with a certificate that can be renewed while the client runs."""

import os
import ssl
from contextlib import suppress
from pathlib import Path
from typing import Any

File = str | os.PathLike[str]


def create_context(
    ca_file: File | None, cert_file: File | None, key_file: File | None
) -> ssl.SSLContext:
    if cert_file is None:
        if key_file is not None:
            raise ValueError("key_file needs cert_file")
        return ssl.create_default_context(cafile=ca_file)
    context = _RenewingContext(ssl.PROTOCOL_TLS_CLIENT)
    context.ca_file = Path(ca_file).absolute() if ca_file else None
    context.files = Path(cert_file).absolute(), Path(key_file or cert_file).absolute()
    context.load()
    return context


class _RenewingContext(ssl.SSLContext):
    """Passes each new connection to a context that has the present contents of the files.

    OpenSSL cannot safely change the certificate of a context that other threads use.
    """

    ca_file: Path | None
    files: tuple[Path, Path]
    _loaded: tuple[list[bytes], ssl.SSLContext] | None = None

    def load(self) -> None:
        contents = [file.read_bytes() for file in self.files]
        if self._loaded and self._loaded[0] == contents:
            return
        context = ssl.create_default_context(cafile=self.ca_file)
        try:
            # Without a password, OpenSSL would ask for one on the terminal.
            context.load_cert_chain(*self.files, password="")
        except ssl.SSLError as error:
            raise ValueError(
                "cert_file and key_file must hold a PEM certificate and its key, without a password"
            ) from error
        self._loaded = contents, context

    def wrap_socket(self, *args: Any, **options: Any) -> ssl.SSLSocket:
        return self._current().wrap_socket(*args, **options)

    def wrap_bio(self, *args: Any, **options: Any) -> ssl.SSLObject:
        return self._current().wrap_bio(*args, **options)

    def _current(self) -> ssl.SSLContext:
        # A renewal replaces one file before the other. The previous pair stays in use meanwhile.
        with suppress(OSError, ValueError):
            self.load()
        assert self._loaded
        return self._loaded[1]
