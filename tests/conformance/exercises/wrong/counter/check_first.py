"""Checks the lock just before the write, but the pause can come after the check."""

import time

import quorate

client = quorate.Client()

while True:
    try:
        with client.lock("counter", ttl=2) as lock:
            value = int(client.kv.get("counter") or 0)
            lock.check()
            client.kv.put("counter", str(value + 1))
    except quorate.QuorateError as error:
        print("trying again:", error)
    time.sleep(0.2)
