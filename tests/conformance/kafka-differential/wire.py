"""Sends any version of any request, encoded by the schemas in the jar of Kafka's client.

A message is a dict with the schema's names. A request omits the fields that its version lacks, and defaults
the rest. A response must match its schema to the last byte.
"""

import functools
import io
import json
import os
import re
import socket
import struct
import zipfile
from pathlib import Path

from crc32c import crc32c
from kafka import codec

from nodes import TIMEOUT

FORMATS = {"bool": ">?", "int8": ">b", "int16": ">h", "uint16": ">H", "int32": ">i", "int64": ">q", "float64": ">d", "uuid": "16s"}
CODECS = {"none": bytes, "gzip": codec.gzip_encode, "snappy": codec.snappy_encode, "lz4": codec.lz4_encode, "zstd": codec.zstd_encode}


@functools.cache
def schema(name):
    [jar] = Path(os.environ["WORK"], "jars").glob("kafka-clients-*.jar")
    with zipfile.ZipFile(jar) as archive:
        return json.loads(re.sub(r"(?m)^\s*//.*", "", archive.read(f"common/message/{name}.json").decode()))


def covers(versions, version):
    bounds = [int(number) for number in re.findall(r"\d+", versions)]
    return bool(bounds) and bounds[0] <= version and (versions.endswith("+") or version <= bounds[-1])


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def read_varint(source):
    [byte] = source.read(1)
    return byte if byte < 128 else byte & 127 | read_varint(source) << 7


def default(field):
    kind, given = field["type"], field.get("default")
    if given == "null":
        return None
    if "int" in kind and kind[0] != "[":
        return int(str(given or 0), 0)
    return {"bool": str(given).lower() == "true", "uuid": bytes(16), "string": given or ""}.get(kind, b"")


class Codec:
    def __init__(self, name, version):
        self.version, self.is_flexible = version, covers(schema(name)["flexibleVersions"], version)
        self.message = {"name": name, "type": name, "fields": schema(name)["fields"]}

    def fields(self, parent, tagged):
        present = [field for field in parent["fields"] if covers(field["versions"], self.version)]
        return [field for field in present if covers(field.get("taggedVersions", ""), self.version) == tagged]

    def encode(self, field, value):
        kind = field["type"]
        if kind in FORMATS:
            return struct.pack(FORMATS[kind], value)
        if "fields" in field and kind[0] != "[":
            parts = [self.encode(own, value.get(own["name"], default(own))) for own in self.fields(field, False)]
            return b"".join(parts) + b"\0" * self.is_flexible
        value = value.encode() if isinstance(value, str) else value
        length = -1 if value is None else len(value)
        prefix = varint(length + 1) if self.is_flexible else struct.pack(">h" if kind == "string" else ">i", length)
        if kind[0] == "[":
            return prefix + b"".join(self.encode(field | {"type": kind[2:]}, item) for item in value or [])
        return prefix + (value or b"")

    def decode(self, field, source):
        kind = field["type"]
        if kind in FORMATS:
            return struct.unpack(FORMATS[kind], source.read(struct.calcsize(FORMATS[kind])))[0]
        if "fields" in field and kind[0] != "[":
            value = {own["name"]: self.decode(own, source) for own in self.fields(field, False)}
            tagged = {int(own["tag"]): own for own in self.fields(field, True)}
            for _ in range(read_varint(source) if self.is_flexible else 0):
                own = tagged[read_varint(source)]
                value[own["name"]] = self.decode(own, io.BytesIO(source.read(read_varint(source))))
            return value
        length = read_varint(source) - 1 if self.is_flexible else self.decode({"type": "int16" if kind == "string" else "int32"}, source)
        if length < 0:
            assert covers(field.get("nullableVersions", ""), self.version), f"{field['name']} is null"
            return None
        if kind[0] == "[":
            return [self.decode(field | {"type": kind[2:]}, source) for _ in range(length)]
        value = source.read(length)
        assert len(value) == length, f"{field['name']} is cut"
        return value.decode() if kind == "string" else value


def exchange(address, api, version, body):
    """Returns the response, or None if the server closes the connection instead."""
    request, response = Codec(api + "Request", version), Codec(api + "Response", version)
    frame = struct.pack(">hhih", schema(api + "Request")["apiKey"], version, 7, 5) + b"probe" + b"\0" * request.is_flexible
    frame += request.encode(request.message, body)
    with socket.create_connection(address.split(":"), TIMEOUT) as connection, connection.makefile("rb") as stream:
        try:
            connection.sendall(struct.pack(">i", len(frame)) + frame)
            size = stream.read(4)
        except ConnectionError:
            return None
        if not size:
            return None
        source = io.BytesIO(stream.read(int.from_bytes(size, "big")))
    header = b"\0\0\0\7" + b"\0" * (response.is_flexible and api != "ApiVersions")
    assert source.read(len(header)) == header, f"{api} {version} has a wrong header"
    try:
        value = response.decode(response.message, source)
        assert not source.read(), "bytes follow its end"
    except (AssertionError, KeyError, ValueError, struct.error) as error:
        raise AssertionError(f"{api} {version} is malformed: {error!r}: {source.getvalue()[:300]}") from error
    return value


def batch(records, time, compression="none", producer=(-1, -1, -1)):
    """Encodes records, each a key, a value and headers. `producer` is its id, its epoch and the first sequence number."""

    def sized(data):
        return b"\1" if data is None else varint(2 * len(data)) + data

    def record(number, key, value, headers):
        parts = [b"\0\0", varint(2 * number), sized(key), sized(value), varint(2 * len(headers))]
        return sized(b"".join(parts + [sized(name) + sized(data) for name, data in headers]))

    tail = struct.pack(">hiqqqhii", list(CODECS).index(compression), len(records) - 1, time, time, *producer, len(records))
    tail += CODECS[compression](b"".join(record(number, *parts) for number, parts in enumerate(records)))
    return struct.pack(">qiibI", 0, len(tail) + 9, -1, 2, crc32c(tail)) + tail
