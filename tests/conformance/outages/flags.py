"""Prints a line for each new value of a flag. FLAGD_* configure the provider."""

import time

from openfeature import api
from openfeature.contrib.provider.flagd import FlagdProvider

api.set_provider(FlagdProvider())
client, last = api.get_client(), 0
while True:
    time.sleep(0.2)
    if (version := client.get_integer_value("version", 0)) > last:
        last = version
        print("flag", flush=True)
