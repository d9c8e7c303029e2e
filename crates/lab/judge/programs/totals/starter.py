"""Adds each sale to the key "totals/ITEM". Each sale must count exactly once."""

import quorate

client = quorate.Client(timeout=2)


def add(event):
    sale = event.json()
    key = f"totals/{sale['item']}"
    total = int(client.kv.get(key) or 0)
    client.kv.put(key, str(total + sale["quantity"]))


# An event is acknowledged if `add` returns, and delivered again if it raises.
client.groups.consumer("totals").run(add)
