"""Reads the stream before each attempt, but an earlier attempt may still be on its way."""

import sys

import quorate

client = quorate.Client(timeout=2)


def charged(payment):
    try:
        return any(event.json()["payment"] == payment for event in client.events.read("charges"))
    except quorate.StreamNotFound:
        return False


def charge(payment, amount):
    if not charged(payment):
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
