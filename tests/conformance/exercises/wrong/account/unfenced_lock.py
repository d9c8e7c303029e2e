"""Decides under a lock, but the append is not fenced, so it can arrive after the release."""

import sys

import quorate

client = quorate.Client(timeout=2)


def withdraw(command, amount):
    with client.lock("account", ttl=2):
        events = list(client.events.read("account"))
        if any(event.json().get("command") == command for event in events):
            return "done"
        balance = sum(event.json()["amount"] * (1 if event.type == "Deposited" else -1) for event in events)
        if balance < amount:
            return "declined"
        event = quorate.Event("Withdrawn", {"command": command, "amount": amount}, id=f"withdraw-{command}")
        client.events.append("account", event)
        return "done"


for line in sys.stdin:
    command, _, amount = line.split()
    while True:
        try:
            print(command, withdraw(int(command), int(amount)))
            break
        except quorate.QuorateError as error:
            print("trying again:", error)
