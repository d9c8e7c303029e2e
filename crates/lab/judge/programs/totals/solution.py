"""Adds each sale to the key "totals/ITEM". Each sale must count exactly once."""

import quorate
from quorate import If, Op

client = quorate.Client(timeout=2)


def add(event):
    sale = event.json()
    key = f"totals/{sale['item']}"
    total = int(client.kv.get(key) or 0)
    # The mark and the total change together or not at all. The group hands out one sale of an item at a time, so only
    # another attempt at this sale can have changed the total, and that has set the mark.
    mark = f"counted/{event.version}"
    client.kv.txn([If.absent(mark)], then=[Op.put(mark, ""), Op.put(key, str(total + sale["quantity"]))])


# An event is acknowledged if `add` returns, and delivered again if it raises.
client.groups.consumer("totals").run(add)
