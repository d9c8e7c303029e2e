"""Adds one to the key "counter", again and again. No increment may be lost."""

import time

import quorate

client = quorate.Client()

while True:
    try:
        with client.lock("counter", ttl=2) as lock:
            value = int(client.kv.get("counter") or 0)
            client.kv.put("counter", str(value + 1))
    except quorate.QuorateError as error:
        print("trying again:", error)
    time.sleep(0.2)
