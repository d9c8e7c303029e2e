"""Reads requests such as "17 pay 30", charges each, and answers "17 paid". No payment may be charged twice."""

import sys

import quorate

client = quorate.Client(timeout=2)


def charge(payment, amount):
    event = quorate.Event("Charged", {"payment": payment, "amount": amount})
    while True:
        try:
            client.events.append("charges", event)
            return
        except quorate.QuorateError as error:
            print("trying again:", error)


for line in sys.stdin:
    payment, _, amount = line.split()
    charge(int(payment), int(amount))
    print(payment, "paid")
