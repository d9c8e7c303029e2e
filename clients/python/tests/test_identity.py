"""Streams, locks and waits that last for longer than their tokens."""

import asyncio
import base64
import hashlib
import json
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import quorate
from quorate import pb
from quorate.testing import Cluster, eventually

# The seconds of a token that expires in a test. Everything before that must fit, also on a busy machine.
SHORT = 10
ADMIN = "qt_" + "a" * 43
# An RSA key of two Mersenne primes needs no library, and is no secret.
P, Q, EXPONENT = 2**1279 - 1, 2**2203 - 1, 65537
SIZE = ((P * Q).bit_length() + 7) // 8
SHA256_INFO = bytes.fromhex("3031300d060960864801650304020105000420")


def encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def jwt(seconds: int) -> str:
    """A token of several kB, signed with RS256."""
    claims = {"iss": "https://pods", "aud": "quorate", "sub": "web", "exp": int(time.time()) + seconds, "x": "x" * 9000}
    text = ".".join(encode(json.dumps(part).encode()) for part in ({"alg": "RS256"}, claims))
    digest = b"\0" + SHA256_INFO + hashlib.sha256(text.encode()).digest()
    number = int.from_bytes(b"\1" + digest.rjust(SIZE - 2, b"\xff"), "big")
    signature = sum(pow(number, pow(EXPONENT, -1, p - 1), p) * q * pow(q, -1, p) for p, q in ((P, Q), (Q, P)))
    return f"{text}.{encode((signature % (P * Q)).to_bytes(SIZE, 'big'))}"


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    file = tmp_path_factory.mktemp("identity") / "admin.token"
    file.write_text(ADMIN)
    with Cluster(1, flags=[f"--admin-token-file={file}"], token=ADMIN) as cluster, cluster.client() as admin:
        keys = json.dumps({"keys": [{"kty": "RSA", "n": encode((P * Q).to_bytes(SIZE, "big")), "e": "AQAB"}]})
        admin.call(pb.auth.CreateNamespaceRequest(name="shop"))
        admin.call(pb.auth.CreateIssuerRequest(name="pods", url="https://pods", audiences=["quorate"], jwks=keys))
        binding = pb.auth.Binding(issuer="pods", match=pb.auth.MATCH_SUBJECT, name="web", roles=["shop/writer"])
        admin.call(pb.auth.SetBindingRequest(binding=binding))
        yield cluster


def is_refused(cluster: Cluster, token: str) -> bool:
    with cluster.client(token=token) as client:
        try:
            client.kv.get("shop/k")
        except quorate.Unauthenticated:
            return True
    return False


def test_a_watch_and_a_lock_wait_for_a_token_that_is_renewed_late(secured: Cluster, tmp_path: Path) -> None:
    file = tmp_path / "token"
    file.write_text(token := jwt(SHORT))
    with secured.client() as admin, secured.client(token_file=file, token=None) as client:
        changes = client.kv.watch("shop/k", start=admin.kv.put("shop/k", "before"))
        assert changes.next(60).value == b"before"
        with client.lock("shop/held", ttl=3 * SHORT) as lock:
            file.write_text("")
            eventually(lambda: is_refused(secured, token))
            admin.kv.put("shop/k", "between")
            with pytest.raises(TimeoutError):
                changes.next(0.3)
            file.write_text(jwt(600))
            assert changes.next(60).value == b"between"
            client.kv.put("shop/fenced", "v", lock=lock)


def test_a_waiter_keeps_its_position_while_a_function_renews_its_token(secured: Cluster) -> None:
    current = [jwt(SHORT)]

    def waiters(admin: quorate.Client) -> list[str]:
        return [waiter.owner for waiter in admin.call(pb.lock.DescribeRequest(name="shop/queue")).lock.waiters]

    async def wait(owner: str, order: list[str], token: Any) -> None:
        async with secured.aio_client(token=token) as client, client.lock("shop/queue", owner=owner):
            order.append(owner)

    async def run(admin: quorate.Client) -> list[str]:
        order: list[str] = []
        with admin.lock("shop/queue"):
            first = asyncio.create_task(wait("first", order, lambda: current[-1]))
            await asyncio.to_thread(eventually, lambda: waiters(admin) == ["first"])
            second = asyncio.create_task(wait("second", order, ADMIN))
            await asyncio.to_thread(eventually, lambda: len(waiters(admin)) == 2)
            current.append(jwt(600))
            await asyncio.to_thread(eventually, lambda: is_refused(secured, current[0]))
        await asyncio.gather(first, second)
        return order

    with secured.client() as admin:
        assert asyncio.run(run(admin)) == ["first", "second"]


def test_a_holder_survives_a_rotation_and_ends_at_a_revocation(secured: Cluster, tmp_path: Path) -> None:
    file = tmp_path / "token"

    def rotate() -> int:
        command = [secured._program, "token", "create", "job", "-o", "jsonl", "--endpoints", secured.endpoints[0]]
        created = json.loads(subprocess.check_output(command, env={"QUORATE_TOKEN": ADMIN, "QUORATE_TIMEOUT": "60s"}))
        file.with_suffix(".new").write_text(created["token"])
        file.with_suffix(".new").replace(file)
        return int(created["tokenId"])

    with secured.client() as admin:
        admin.call(pb.auth.CreateUserRequest(name="job", roles=["shop/writer"]))
        old = rotate()
        with secured.client(token_file=file, token=None) as client:
            changes = client.kv.watch("shop/signal")
            with pytest.raises(quorate.LockLost, match="revoked"), client.lock("shop/job", ttl=SHORT) as lock:
                new = rotate()
                admin.call(pb.auth.RevokeTokenRequest(user="job", token_id=old))
                client.kv.put("shop/signal", "rotated", lock=lock)
                assert changes.next(60).value == b"rotated"
                # A renewal after the revocation has succeeded.
                valid_until = lock._valid_until
                eventually(lambda: lock._valid_until > valid_until)
                assert lock.held

                admin.call(pb.auth.RevokeTokenRequest(user="job", token_id=new))
                with pytest.raises(quorate.Unauthenticated):
                    client.kv.put("shop/signal", "revoked")
                with pytest.raises(quorate.Unauthenticated):
                    changes.next(60)
                eventually(lambda: not lock.held)
