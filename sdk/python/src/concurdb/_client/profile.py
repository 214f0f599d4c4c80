"""A `Profile` is a file that names a cluster's endpoints, its CA and a login.

The Rust and Go clients read the same format. Errors name keys and paths, but quote no other text of a file, which may be a password.
"""

import ipaddress
import os
import re
import ssl
import tomllib
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

_KEYS = ("endpoints", "ca_file", "cert_file", "key_file", "user", "password_file")
_FILE_BYTES_MAX = 64 << 10
# The scheme is required, so that an omission never sends the password in plaintext.
_ENDPOINT = re.compile(r"https?://(?:[A-Za-z0-9._-]+|\[(?P<ipv6>[0-9A-Fa-f:.]+)\]):(?P<port>[1-9][0-9]{0,4})")


@dataclass(frozen=True, slots=True)
class Profile:
    """A client profile, such as the `client.toml` of `concur init`. Pass it in place of the endpoints.

    It holds no secret: each connection reads the files that it names. No environment variable affects it.
    """

    path: Path
    endpoints: tuple[str, ...]
    ca_file: Path | None = None
    cert_file: Path | None = None
    key_file: Path | None = None
    user: str | None = None
    password_file: Path | None = None

    @classmethod
    def load(cls, path: str | os.PathLike[str]) -> Self:
        """Reads and checks a profile. Relative paths in it start at its directory.

        Raises:
            ValueError: The file is unreadable or is not TOML, or a key is unknown, missing or invalid.
        """
        path = Path(path)
        try:
            text = _read_text(path)
        except ValueError as error:
            raise _invalid_profile(path, f"cannot read it: {error}") from None
        try:
            return cls._parse(path, text)
        except ValueError as error:
            raise _invalid_profile(path, str(error)) from None

    @classmethod
    def _parse(cls, path: Path, text: str) -> Self:
        table = _parse_toml(text)
        if unknown := table.keys() - set(_KEYS):
            raise ValueError(f"unknown key `{repr(min(unknown))[1:-1]}`; the keys are {', '.join(_KEYS)}")

        def parse_path(key: str) -> Path | None:
            name = _parse_string(table, key)
            return None if name is None else path.absolute().parent / name

        profile = cls(
            path=path,
            endpoints=_parse_endpoints(table),
            ca_file=parse_path("ca_file"),
            cert_file=parse_path("cert_file"),
            key_file=parse_path("key_file"),
            user=_parse_string(table, "user"),
            password_file=parse_path("password_file"),
        )

        if profile.user is not None and ":" in profile.user:
            raise ValueError("`user` must be a name without a colon; the password belongs in `password_file`")
        for first, second in [("user", "password_file"), ("cert_file", "key_file")]:
            if (first in table) != (second in table):
                raise ValueError(f"`{first}` and `{second}` must be set together")
        for key in ["ca_file", "cert_file"]:
            if key in table and not profile.endpoints[0].startswith("https://"):
                raise ValueError(f"`{key}` needs endpoints that begin with https://")
        return profile

    def _resolve(self, user: str | None, password: str | None, tls: ssl.SSLContext | None) -> tuple[str | None, str | None, ssl.SSLContext | None]:
        """Completes a call's user, password and TLS settings. The call may replace the login, but not the CA that guards it."""
        if tls is not None:
            raise ValueError("pass either a profile or `tls`; set the profile's `ca_file`, `cert_file` and `key_file` instead")

        tls = self._create_tls_context()
        if user is None and password is None:
            return self.user, self._read_password(), tls
        return user, password, tls

    def _read_password(self) -> str | None:
        if self.password_file is None:
            return None
        try:
            text = _read_text(self.password_file)
        except ValueError as error:
            raise self._unusable_file("password_file", str(error)) from None

        password = re.split(r"[\r\n]", text)[0]
        if not password:
            raise self._unusable_file("password_file", "its first line is empty")
        return password

    def _create_tls_context(self) -> ssl.SSLContext | None:
        if self.ca_file is None and self.cert_file is None:
            return None
        try:
            context = ssl.create_default_context(cafile=self.ca_file)
        except OSError as error:
            raise self._unusable_file("ca_file", str(error)) from None

        # The Rust and Go clients also trust an intermediate CA without its root.
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN

        if self.cert_file is not None:
            try:
                # Without a passphrase, OpenSSL would prompt for that of an encrypted key.
                context.load_cert_chain(self.cert_file, self.key_file, password="")
            except OSError as error:
                raise self._unusable_file("cert_file", f"{error}, with `key_file` ({self.key_file})") from None
        return context

    def _unusable_file(self, key: str, reason: str) -> ValueError:
        return _invalid_profile(self.path, f"cannot use `{key}` ({getattr(self, key)}): {reason}")


def _invalid_profile(path: Path, reason: str) -> ValueError:
    return ValueError(f"client profile {path}: {reason}")


def _read_text(path: Path) -> str:
    """Reads a small UTF-8 file, without its byte-order mark."""
    try:
        with path.open("rb") as file:
            data = file.read(_FILE_BYTES_MAX + 1)
    except OSError as error:
        raise ValueError(error.strerror) from None

    if len(data) > _FILE_BYTES_MAX:
        raise ValueError(f"it is larger than {_FILE_BYTES_MAX >> 10} KiB")
    text = data.decode(errors="replace")
    if "\0" in text or text.encode() != data:
        raise ValueError("it is not UTF-8 text")
    return text.lstrip("\ufeff")


def _parse_toml(text: str) -> dict[str, Any]:
    try:
        return tomllib.loads(text)
    except RecursionError:
        raise ValueError("its values are nested too deeply") from None
    except tomllib.TOMLDecodeError as error:
        raise ValueError(f"line {error.lineno} is not valid TOML") from None


def _parse_string(table: dict[str, Any], key: str) -> str | None:
    value = table.get(key)
    if value is None or isinstance(value, str) and re.fullmatch(r"[^\x00-\x1f]+", value):
        return value
    raise ValueError(f"`{key}` must be a string of one line that is not empty")


def _parse_endpoints(table: dict[str, Any]) -> tuple[str, ...]:
    entries = table.get("endpoints")
    if not isinstance(entries, list) or not entries:
        raise ValueError('`endpoints` must be a list such as ["https://db1.internal:2379"]')

    urls = tuple(entry.rstrip("/") if isinstance(entry, str) else "" for entry in entries)
    for number, url in enumerate(urls, start=1):
        if not _is_endpoint_url(url):
            raise ValueError(f"entry {number} of `endpoints` must be https://HOST:PORT, or http://HOST:PORT for plaintext")

    if len({url.startswith("https://") for url in urls}) > 1:
        raise ValueError("`endpoints` must not mix https:// and http://")
    return urls


def _is_endpoint_url(url: str) -> bool:
    match = _ENDPOINT.fullmatch(url)
    if match is None or int(match["port"]) > 65535:
        return False

    if match["ipv6"]:
        try:
            ipaddress.IPv6Address(match["ipv6"])
        except ValueError:
            return False
    return True
