"""Reads the stream first and retries with one random id, but the other copy can overtake a late write."""

import sys
import uuid

import quorate

client = quorate.Client(timeout=2)
ids = {}


def charged(payment):
    try:
        return any(event.json()["payment"] == payment for event in client.events.read("charges"))
    except quorate.StreamNotFound:
        return False


def charge(payment, amount):
    id = ids.setdefault(payment, uuid.uuid4())
    if not charged(payment):
        client.events.append("charges", quorate.Event("Charged", {"payment": payment, "amount": amount}, id=id))


for line in sys.stdin:
    payment, _, amount = line.split()
    while True:
        try:
            charge(int(payment), int(amount))
            print(payment, "paid")
            break
        except quorate.QuorateError as error:
            print("trying again:", error)
