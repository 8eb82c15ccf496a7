"""The ``RepositoryFiles`` of SFTP and S3 repositories."""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import http.client
import posixpath
import re
import ssl
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final
from urllib.parse import quote, urlencode, urlsplit
from xml.etree import ElementTree

from gary.backups.unfinished_repository import READ_BYTES_MAX
from gary.spec.repositories import CERTIFICATE, Repository
from gary.text.shell_commands import shell_command
from gary.volumes.errors import DataError

_TIMEOUT_S: Final = 20.0
_PAGES_MAX: Final = 300
"""An empty repository has at most 256 entries in one folder."""
_EMPTY_SHA256: Final = hashlib.sha256().hexdigest()


class SftpFiles:
    """``run`` executes commands of the ``sftp`` program, and returns their output."""

    def __init__(self, repository: Repository, run: Callable[[Sequence[str]], Awaitable[str]]) -> None:
        address = repository.address
        path = urlsplit(address).path[1:] if address.startswith("sftp://") else address.split(":", 2)[2]
        self._enter = shell_command("cd {}", posixpath.join(".", path))
        self._run = run

    async def entries(self, folders: Sequence[str]) -> list[str]:
        return (await self._run([self._enter, *(f"ls -1 {folder}" for folder in folders)])).splitlines()

    async def read(self, path: str) -> bytes:
        return (await self._run([self._enter, f"get {path} /scratch/fetched", "!cat /scratch/fetched"])).encode()

    async def remove(self, path: str) -> None:
        await self._run([self._enter, shell_command("rm {}", path)])


class S3Files:
    def __init__(self, repository: Repository) -> None:
        address = repository.address.removeprefix("s3:").removeprefix("//")
        self._url = urlsplit(address if "://" in address else f"https://{address}")
        self._host = self._url.netloc
        self._bucket, _, prefix = posixpath.normpath(self._url.path)[1:].partition("/")
        self._prefix = posixpath.join(prefix, "")
        self._variables = dict(repository.variables)
        self._region = self._variables.get("AWS_DEFAULT_REGION", "us-east-1")

    async def entries(self, folders: Sequence[str]) -> list[str]:
        listings = [await asyncio.to_thread(self._names_in, posixpath.join(self._prefix, each, "")) for each in folders]
        return [name.removeprefix(self._prefix).removesuffix("/") for names in listings for name in names]

    def _names_in(self, prefix: str) -> list[str]:
        """A server may end a page anywhere, even before its first name."""
        names, page = list[str](), dict[str, str]()
        for _ in range(_PAGES_MAX):
            query = {**page, "delimiter": "/", "list-type": "2", "prefix": prefix}
            try:
                listing = ElementTree.fromstring(self._request("GET", "", query))
            except ElementTree.ParseError as error:
                raise DataError(f"{self._host} sent an invalid or very long list of objects") from error
            found = (*listing.iterfind("{*}Contents/{*}Key"), *listing.iterfind("{*}CommonPrefixes/{*}Prefix"))
            names += [each.text for each in found if each.text and each.text != prefix]
            if listing.findtext("{*}IsTruncated", "").strip().lower() != "true":
                return names
            if not (token := listing.findtext("{*}NextContinuationToken")):
                break
            page = {"continuation-token": token}
        raise DataError(f"{self._host} sent only a part of the list of objects")

    async def read(self, path: str) -> bytes:
        return await asyncio.to_thread(self._request, "GET", self._prefix + path, {})

    async def remove(self, path: str) -> None:
        await asyncio.to_thread(self._request, "DELETE", self._prefix + path, {})

    def _request(self, method: str, key: str, query: Mapping[str, str], *, may_redirect: bool = True) -> bytes:
        """``query`` must be sorted."""
        path, encoded = quote(f"/{self._bucket}/{key}"), urlencode(query, quote_via=quote)
        connection = http.client.HTTPConnection(self._host, timeout=_TIMEOUT_S)
        if self._url.scheme == "https":
            context = ssl.create_default_context(cadata=self._variables.get(CERTIFICATE))
            connection = http.client.HTTPSConnection(self._host, timeout=_TIMEOUT_S, context=context)
        try:
            connection.request(method, f"{path}?{encoded}", headers=self._signed_headers(method, path, encoded))
            response = connection.getresponse()
            body = response.read(READ_BYTES_MAX)
        except (http.client.HTTPException, ValueError) as error:  # The text of a ValueError may have a secret.
            raise DataError(f"cannot exchange HTTP messages with {self._host}") from error
        finally:
            connection.close()
        if response.status < http.client.MULTIPLE_CHOICES:
            return body
        region = response.getheader("x-amz-bucket-region", "")
        if not (may_redirect and re.fullmatch(r"[a-z0-9-]+", region)):
            raise DataError(f"{self._host} answered with the HTTP status {response.status}")
        self._region = region
        if self._host == "s3.amazonaws.com":
            self._host = f"s3.{region}.amazonaws.com"
        return self._request(method, key, query, may_redirect=False)

    def _signed_headers(self, method: str, path: str, query: str) -> dict[str, str]:
        """Return the headers of a request without a body, by AWS Signature Version 4."""
        date = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        headers = {"host": self._host, "x-amz-content-sha256": _EMPTY_SHA256, "x-amz-date": date}
        if token := self._variables.get("AWS_SESSION_TOKEN"):
            headers["x-amz-security-token"] = token
        names, scope = ";".join(headers), f"{date[:8]}/{self._region}/s3/aws4_request"
        lines = (method, path, query, *(f"{name}:{value}" for name, value in headers.items()), "", names, _EMPTY_SHA256)
        digest = hashlib.sha256("\n".join(lines).encode()).hexdigest()
        signature = f"AWS4{self._variables['AWS_SECRET_ACCESS_KEY']}".encode()
        for part in (*scope.split("/"), f"AWS4-HMAC-SHA256\n{date}\n{scope}\n{digest}"):
            signature = hmac.digest(signature, part.encode(), "sha256")
        credential = f"{self._variables['AWS_ACCESS_KEY_ID']}/{scope}"
        signed = f"AWS4-HMAC-SHA256 Credential={credential}, SignedHeaders={names}, Signature={signature.hex()}"
        return {**headers, "authorization": signed}
