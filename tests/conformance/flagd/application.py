"""For each line of input, prints the users for whom the flag is on. FLAGD_* configure the provider."""

import json
import sys

from openfeature import api
from openfeature.contrib.provider.flagd import FlagdProvider
from openfeature.evaluation_context import EvaluationContext

api.set_provider(FlagdProvider())
client = api.get_client()
users = [EvaluationContext(f"user-{n}", {"email": f"{n}@example.org"}) for n in range(2000)]
for _ in sys.stdin:
    on = [n for n, user in enumerate(users) if client.get_boolean_value("checkout", False, user)]
    print(json.dumps({"on": on, "status": client.get_provider_status().value}), flush=True)
