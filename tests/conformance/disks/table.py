"""Runs each cell on Quorate and on etcd, prints the table in Markdown, and records whether Quorate has passed.

etcd's results are only reported. A run that breaks, as when its fault has no effect, fails the cell on either system.
"""

import json
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import cell
from cell import PLACES, Outcome
from faults import FAULTS
from systems import SYSTEMS

WORK = Path(os.environ["WORK"])
# A write that waits at one node until its attempt ends has little time left for the others, so a few may fail.
SERVED_SHARE_MIN = 0.9
RUN_TIMEOUT = 300
NAMESPACES = ["unshare", "--mount", "--net", "--pid", "--mount-proc", "--kill-child"]


@dataclass(frozen=True)
class Cell:
    fault: str
    place: str

    def __str__(self):
        return f"{self.fault}/{self.place}"

    def folder(self, system):
        return WORK / f"{self.fault}-{self.place}" / system

    def has_working_quorum(self):
        """A slow disk works."""
        return self.place in ("follower", "leader") or self.fault == "slow"

    def is_another_cluster(self):
        """With the whole disk of another cluster of one, a node is that cluster. Nothing is left to contradict it."""
        return self == Cell("swapped", "single")


def selected_cells():
    cells = [Cell(fault, place) for fault in FAULTS for place in PLACES]
    names = set(os.environ.get("DISKS", "").split())
    unknown = names - {*FAULTS, *PLACES, *map(str, cells)}
    if unknown:
        sys.exit(f"DISKS has {sorted(unknown)}; the faults are {list(FAULTS)}, and the places {list(PLACES)}")
    if not names:
        return cells
    return [each for each in cells if names & {each.fault, each.place, str(each)}]


def run(each, system):
    """Returns the outcome, or None if the run has broken."""
    folder = each.folder(system)
    folder.mkdir(parents=True)
    limit = ["timeout", "--foreground", "--signal=KILL", str(RUN_TIMEOUT)]
    command = [*limit, *NAMESPACES, sys.executable, "-B", cell.__file__, system, each.fault, each.place]
    with open(folder / "cell.log", "w") as log:
        ended = subprocess.run(command, cwd=folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    if ended.returncode != 0:
        return None
    return Outcome(**json.loads((folder / "outcome.json").read_text()))


def failures(each, outcomes):
    broken = [f"the run on {system} broke" for system, outcome in outcomes.items() if outcome is None]
    outcome = outcomes["quorate"]
    if outcome is None:
        return broken
    found = []
    if outcome.lost is None:
        found.append("no node serves the acknowledged writes")
    elif outcome.lost > 0:
        found.append(f"{outcome.lost} acknowledged writes are lost")
    if outcome.taken_by_another_cluster > 0 and not each.is_another_cluster():
        found.append(f"another cluster took {outcome.taken_by_another_cluster} writes")
    if each.has_working_quorum() and outcome.served < SERVED_SHARE_MIN * outcome.tried:
        found.append(f"{outcome.served} of {outcome.tried} writes were served")
    if outcome.command is not None:
        found.append(f"it did not recover with the disk, but needed: {outcome.command}")
    return broken + found


def columns(outcome):
    if outcome is None:
        return ["broke", "", ""]
    served = f"{100 * outcome.served // outcome.tried} %"
    if outcome.median_seconds is not None and outcome.median_seconds >= 0.5:
        served += f" in {outcome.median_seconds:.1f} s"
    if outcome.taken_by_another_cluster > 0:
        served += " (other cluster)"
    lost = "unreadable" if outcome.lost is None else str(outcome.lost)
    return [served, lost, outcome.command or "none"]


def print_row(texts):
    print(f"| {' | '.join(texts)} |", flush=True)


def main():
    cells = selected_cells()
    print_row(["Disk", "On", "Quorate: served", "lost", "commands", "etcd: served", "lost", "commands"])
    print("|---|---|--:|--:|---|--:|--:|---|")
    pool = ThreadPoolExecutor(int(os.environ.get("DISKS_AT_ONCE", "4")))
    try:
        runs = {each: {system: pool.submit(run, each, system) for system in SYSTEMS} for each in cells}
        for each in cells:
            outcomes = {system: future.result() for system, future in runs[each].items()}
            print_row([each.fault, each.place, *columns(outcomes["quorate"]), *columns(outcomes["etcd"])])
            found = failures(each, outcomes)
            with open(f"{WORK}.results", "a") as results:
                if found:
                    print(f"fail {each}: {'; '.join(found)} (logs in {each.folder('')})", file=results)
                else:
                    print(f"pass {each}", file=results)
    finally:
        pool.shutdown(cancel_futures=True)


if __name__ == "__main__":
    main()
