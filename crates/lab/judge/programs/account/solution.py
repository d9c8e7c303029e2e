"""Reads requests such as "17 withdraw 80", and answers "17 done" or "17 declined". The balance must never be negative."""

import sys

import quorate

client = quorate.Client(timeout=2)


def withdraw(command, amount):
    balance = 0
    version = 0
    for event in client.events.read("account"):
        data = event.json()
        # An earlier attempt, whose outcome was unknown, has taken effect.
        if data.get("command") == command:
            return "done"
        version = event.version
        balance += data["amount"] if event.type == "Deposited" else -data["amount"]
    if balance < amount:
        return "declined"
    event = quorate.Event("Withdrawn", {"command": command, "amount": amount})
    # If the stream has changed since the read, this raises, and the next attempt decides again.
    client.events.append("account", event, expected_version=version)
    return "done"


for line in sys.stdin:
    command, _, amount = line.split()
    while True:
        try:
            print(command, withdraw(int(command), int(amount)))
            break
        except quorate.QuorateError as error:
            print("trying again:", error)
