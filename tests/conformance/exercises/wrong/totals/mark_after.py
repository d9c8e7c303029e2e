"""Stores the counted version in a second write, after the total."""

import quorate

client = quorate.Client(timeout=2)


def add(event):
    sale = event.json()
    key = f"totals/{sale['item']}"
    seen = f"seen/{sale['item']}"
    if int(client.kv.get(seen) or 0) >= event.version:
        return
    total = int(client.kv.get(key) or 0) + sale["quantity"]
    client.kv.put(key, str(total))
    client.kv.put(seen, str(event.version))


client.groups.consumer("totals").run(add)
