"""Uses an expected version, but does not look for its own event after an unknown outcome."""

import sys

import quorate

client = quorate.Client(timeout=2)


def withdraw(command, amount):
    events = list(client.events.read("account"))
    balance = sum(event.json()["amount"] * (1 if event.type == "Deposited" else -1) for event in events)
    if balance < amount:
        return "declined"
    event = quorate.Event("Withdrawn", {"command": command, "amount": amount})
    client.events.append("account", event, expected_version=events[-1].version)
    return "done"


for line in sys.stdin:
    command, _, amount = line.split()
    while True:
        try:
            print(command, withdraw(int(command), int(amount)))
            break
        except quorate.QuorateError as error:
            print("trying again:", error)
