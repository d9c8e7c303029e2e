"""Claims the payment in a key before the append, so a failure between both confirms it without a charge."""

import sys

import quorate

client = quorate.Client(timeout=2)


def charge(payment, amount):
    key = f"paid/{payment}"
    if client.kv.txn([quorate.If.absent(key)], then=[quorate.Op.put(key, "yes")]).succeeded:
        client.events.append("charges", quorate.Event("Charged", {"payment": payment, "amount": amount}))


for line in sys.stdin:
    payment, _, amount = line.split()
    while True:
        try:
            charge(int(payment), int(amount))
            print(payment, "paid")
            break
        except quorate.QuorateError as error:
            print("trying again:", error)
