"""Gary's own listing of an S3 repository. ``test_restic`` has the real servers."""

import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.parse import parse_qs, urlsplit

import pytest

from gary.backups.remote_files import S3Files
from gary.spec.repositories import repository
from gary.volumes.errors import DataError

SECRET = b"RESTIC_PASSWORD=a\nAWS_ACCESS_KEY_ID=b\nAWS_SECRET_ACCESS_KEY=c"
TRUNCATED = "<IsTruncated>true</IsTruncated>"


@contextmanager
def listing(pages: Mapping[str, str]) -> Iterator[S3Files]:
    """``pages``: the body for each continuation token."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            (token,) = parse_qs(urlsplit(self.path).query).get("continuation-token", [""])
            self.send_response(200)
            self.end_headers()
            self.wfile.write(f"<ListBucketResult>{pages[token]}</ListBucketResult>".encode())

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield S3Files(repository(f"s3:http://127.0.0.1:{server.server_port}/bucket/shop", SECRET))
        finally:
            server.shutdown()


async def test_an_empty_first_page_does_not_hide_later_objects() -> None:
    first = f"{TRUNCATED}<NextContinuationToken>a+/=</NextContinuationToken>"
    with listing({"": first, "a+/=": "<Contents><Key>shop/keys/1</Key></Contents>"}) as files:
        assert await files.entries(["keys"]) == ["keys/1"]


async def test_a_list_that_cannot_be_continued_is_an_error() -> None:
    with listing({"": TRUNCATED}) as files, pytest.raises(DataError, match="only a part"):
        await files.entries(["keys"])


@pytest.mark.parametrize("address", ["s3://host:9/bucket/shop", "s3:host:9/bucket/shop"])
async def test_an_address_without_a_scheme_means_https(address: str) -> None:
    with listing({"": ""}) as plain:
        files = S3Files(repository(address.replace("host:9", plain._host), SECRET))
        with pytest.raises(OSError, match="SSL"):
            await files.entries(["keys"])
