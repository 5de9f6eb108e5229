#!/usr/bin/env python3
"""Measures how fast a cluster reindexes and audits an archive that answers slowly, and the daemon's peak memory.

The archive is a stand-in for S3 on the active node's loopback, which invents its objects. The baseline is the same
server, asked one request at a time. `holdfast` and `holdfast-lab` must be on the PATH.
"""

import argparse
import asyncio
import http.client
import json
import subprocess
import sys
import tempfile
import time
import urllib.parse
from pathlib import Path

PORT = 9001
ARCHIVE_ID = "benchmark"
LABEL = "ab" * 32
PAGE = 1000


def field(number, value):
    """Encodes one protobuf field."""

    def varint(rest):
        return bytes([rest & 127 | 128]) + varint(rest >> 7) if rest > 127 else bytes([rest])

    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    return varint(number << 3 | 2) + varint(len(value)) + value


def object_name(number):
    return f"pbx/recordings/{number // 1000:05}/call-{number:08}.wav"


def entry_name(number):
    return f".holdfast/index/00/{number:030}"


def index_entry(number):
    name = object_name(number).encode()
    fields = [(2, name), (3, 1), (4, field(1, 1)), (140, ARCHIVE_ID.encode()), (144, entry_name(number).encode()), (145, name)]
    return field(1, bytes.fromhex(LABEL)) + field(2, b"".join(field(*pair) for pair in fields))


class Server:
    def __init__(self, count, delay):
        self.count, self.delay = count, delay
        # For each kind of request: how many there were, and the times of the first and the last.
        self.seen = {}

    def listing(self, query):
        name = entry_name if query.get("prefix", [""])[0].startswith(".holdfast") else object_name
        start = int(query.get("continuation-token", ["0"])[0])
        rows = "".join(
            f"<Contents><Key>{name(number)}</Key><Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
            for number in range(start, min(start + PAGE, self.count))
        )
        more = f"<NextContinuationToken>{start + PAGE}</NextContinuationToken>" if start + PAGE < self.count else ""
        return f"<ListBucketResult>{rows}{more}</ListBucketResult>".encode()

    def note(self, kind):
        count, first, _ = self.seen.get(kind, (0, time.monotonic(), 0))
        self.seen[kind] = (count + 1, first, time.monotonic())

    def answer(self, url):
        query = urllib.parse.parse_qs(url.query)
        if "list-type" in query:
            return self.listing(query)
        if url.path.endswith("archive-id"):
            return f"holdfast archive {ARCHIVE_ID}\n".encode()
        if "/index/" in url.path:
            self.note("reindex")
            return index_entry(int(url.path.rsplit("/", 1)[1]))
        self.note("audit" if url.path.endswith(".wav") else "sequential")
        return b"x"

    async def talk(self, reader, writer):
        try:
            while True:
                method, target, _ = (await reader.readuntil(b"\r\n\r\n")).decode().split(" ", 2)
                await asyncio.sleep(self.delay)
                body = self.answer(urllib.parse.urlsplit(target))
                head = (
                    f'HTTP/1.1 200 OK\r\nContent-Length: {len(body)}\r\nETag: "1"\r\nx-amz-meta-blake3: {LABEL}\r\n'
                    "Last-Modified: Thu, 01 Jan 2026 00:00:00 GMT\r\n\r\n"
                )
                writer.write(head.encode() + (b"" if method == "HEAD" else body))
        except (asyncio.IncompleteReadError, asyncio.CancelledError, ConnectionError):
            writer.close()


async def measure(arguments):
    """Runs in the active node's namespaces."""
    server = Server(arguments.recordings, arguments.delay_ms / 1000)
    await asyncio.start_server(server.talk, "127.0.0.1", PORT, backlog=128)

    def ask_in_turn():
        connection = http.client.HTTPConnection("127.0.0.1", PORT)
        for _ in range(100):
            connection.request("HEAD", "/calls/baseline")
            connection.getresponse().read()

    await asyncio.to_thread(ask_in_turn)
    await asyncio.to_thread(subprocess.run, ["holdfast", "config", "apply"], check=True, stdout=subprocess.DEVNULL)
    deadline = time.monotonic() + 120 + 2 * arguments.recordings * server.delay
    while server.seen.get("audit", (0,))[0] < arguments.recordings:
        if time.monotonic() > deadline:
            sys.exit(f"the audit has not finished: {server.seen}")
        await asyncio.sleep(0.5)
    rates = {kind: (count - 1) / (last - first) for kind, (count, first, last) in server.seen.items()}
    for kind, rate in rates.items():
        print(f"{kind:10} {rate:6.0f} per s, {rate / rates['sequential']:4.1f} x, {1e7 / rate / 3600:4.1f} h for ten million")


def peak_mib(config):
    for process in Path("/proc").glob("[0-9]*"):
        try:
            words = (process / "cmdline").read_bytes().split(b"\0")
            if words[1:2] == [b"serve"] and bytes(config) in words:
                return int((process / "status").read_text().split("VmHWM:")[1].split()[0]) // 1024
        except OSError:
            continue
    sys.exit("the active daemon has ended")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--recordings", type=int, default=100_000)
    parser.add_argument("--delay-ms", type=float, default=20)
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.inside:
        asyncio.run(measure(arguments))
        return
    with tempfile.TemporaryDirectory(dir="/var/tmp") as top:
        directory, key = Path(top, "lab"), Path(top, "key")

        def lab(command, *words, **options):
            return subprocess.run(["holdfast-lab", command, "--dir", directory, *words], check=True, **options)

        key.touch(mode=0o600)
        key.write_text("AWS_ACCESS_KEY_ID=example-id\nAWS_SECRET_ACCESS_KEY=example-secret\n")
        try:
            lab("up", "--no-agent", stdout=subprocess.DEVNULL)
            node = json.loads(lab("status", "--json", capture_output=True).stdout)["active"]
            config = directory / node / "holdfast.toml"
            with config.open("a") as file:
                file.write(f'\n[archive]\nurl = "s3://calls"\nendpoint = "http://127.0.0.1:{PORT}"\ncredentials_file = "{key}"\n')
            lab("exec", node, "--", sys.executable, Path(__file__).resolve(), "--inside", *sys.argv[1:])
            print(f"The active daemon peaked at {peak_mib(config)} MiB with {arguments.recordings} recordings.")
        finally:
            lab("down", stdout=subprocess.DEVNULL)


if __name__ == "__main__":
    main()
