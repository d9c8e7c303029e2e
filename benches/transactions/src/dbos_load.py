"""For each line "CLIENTS SECONDS FIRST_ID", runs workflows of three steps with DBOS and prints their rate."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor

from dbos import DBOS

DBOS(config={"name": "load", "system_database_url": sys.argv[1], "sys_db_pool_size": 32, "log_level": "ERROR"})


@DBOS.step()
def step() -> None:
    pass


@DBOS.workflow()
def saga() -> None:
    for _ in range(3):
        step()


def client(end: float) -> int:
    count = 0
    while time.monotonic() < end:
        saga()
        count += 1
    return count


DBOS.launch()
for line in sys.stdin:
    clients, seconds, _ = map(int, line.split())
    start = time.monotonic()
    with ThreadPoolExecutor(clients) as threads:
        done = sum(threads.map(client, [start + seconds] * clients))
    print(done / (time.monotonic() - start), flush=True)
DBOS.destroy()
