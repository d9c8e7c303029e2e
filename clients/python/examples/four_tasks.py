"""A worker that holds a lock, reloads its configuration, is registered, and consumes events."""

from dataclasses import dataclass

import quorate


@dataclass
class Settings:
    greeting: str = "hello"


def handle(event: quorate.Delivery) -> None:
    client.kv.put(f"greeted/{event.json()['name']}", config.value.greeting, lock=lock)


with (
    quorate.Client() as client,
    client.lock("greeter", ttl=10) as lock,
    client.config("greeter", Settings, optional=True) as config,
    client.registration("greeter", "127.0.0.1:9000"),
):
    client.groups.create("greeter", stream="visitors")
    client.groups.consumer("greeter").run(handle)
