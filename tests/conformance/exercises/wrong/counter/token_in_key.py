"""Compares fencing tokens itself, in a second key, and not atomically with the write."""

import time

import quorate

client = quorate.Client()

while True:
    try:
        with client.lock("counter", ttl=2) as lock:
            value = int(client.kv.get("counter") or 0)
            if int(client.kv.get("token") or 0) <= lock.fencing_token:
                client.kv.put("token", str(lock.fencing_token))
                client.kv.put("counter", str(value + 1))
    except quorate.QuorateError as error:
        print("trying again:", error)
    time.sleep(0.2)
