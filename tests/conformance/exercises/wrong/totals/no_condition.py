"""Writes the total and the version in one transaction, but without a condition."""

import quorate

client = quorate.Client(timeout=2)


def add(event):
    sale = event.json()
    key = f"totals/{sale['item']}"
    seen = f"seen/{sale['item']}"
    if int(client.kv.get(seen) or 0) >= event.version:
        return
    total = int(client.kv.get(key) or 0) + sale["quantity"]
    client.kv.txn(then=[quorate.Op.put(key, str(total)), quorate.Op.put(seen, str(event.version))])


client.groups.consumer("totals").run(add)
