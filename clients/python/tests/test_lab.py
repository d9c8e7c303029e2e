"""A sample of `quorate lab test` with real programs. `.ci/conformance exercises` runs all exercises."""

import os
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ROOT = Path(__file__).parents[3]
QUORATE = os.environ.get("QUORATE_PROGRAM", "quorate")


def blocks(page: str) -> list[str]:
    return re.findall(r"```py(?:thon)?\n(.*?)```", (ROOT / "docs" / page).read_text(), re.S)


def judge(folder: Path, flags: list[str], *programs: Path) -> list[subprocess.CompletedProcess[str]]:
    """Tests the programs at the same time, because a test mostly waits."""

    def run(program: Path) -> subprocess.CompletedProcess[str]:
        command = [QUORATE, "lab", "test", *flags, "--start-timeout=60s", "--", sys.executable, str(program)]
        return subprocess.run(command, cwd=folder, stdout=subprocess.PIPE, text=True, timeout=170, check=False)

    with ThreadPoolExecutor() as pool:
        return list(pool.map(run, programs))


def test_the_first_starter_fails_with_the_story_of_the_readme_and_its_solution_passes(tmp_path: Path) -> None:
    subprocess.run([QUORATE, "lab", "new", "counter", "--language=python", "--source", ROOT], cwd=tmp_path, check=True)
    programs = tmp_path / "counter/main.py", ROOT / "crates/lab/judge/programs/counter/solution.py"
    starter, solution = judge(tmp_path, ["counter"], *programs)
    assert (starter.returncode, solution.returncode) == (1, 0), starter.stdout + solution.stdout

    def without_numbers(story: str) -> str:
        return re.sub(r" *\d+", "", story)

    assert without_numbers(starter.stdout) in without_numbers((ROOT / "README.md").read_text())


def test_the_report_job_of_the_tutorial_passes_only_with_its_fencing_token(tmp_path: Path) -> None:
    orders, verify = blocks("laboratory/your-program.md")
    [report] = blocks("tutorial/3-lock.md")
    # The job fails without the stream, so the copies must wait for this late workload.
    orders = "import time\ntime.sleep(1)\n" + orders
    files = {"orders.py": orders, "verify.py": verify, "good.py": report, "bad.py": report.replace(", lock=lock", "")}
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    flags = ["--duration=1s", f"--workload={sys.executable} orders.py", f"--check={sys.executable} verify.py"]
    good, bad = judge(tmp_path, flags, tmp_path / "good.py", tmp_path / "bad.py")
    assert (good.returncode, bad.returncode) == (0, 1), good.stdout + bad.stdout
    assert re.search(r'writes "report" = .*<-- the harm', bad.stdout)


def test_a_holder_that_writes_to_another_system_without_its_token_is_caught(tmp_path: Path) -> None:
    (tmp_path / "holder.py").write_text(
        """
import os, time, quorate

client = quorate.Client()
numbers = os.environ["QUORATE_TEST_DIR"] + "/numbers"
while True:
    with client.lock("numbers", ttl=1), open(numbers, "a+") as file:
        file.seek(0)
        number = len(file.readlines())
        time.sleep(1)
        print(number, file=file)
"""
    )
    (tmp_path / "plan").write_text('{"fault":"pause-holder","after_ms":300}\n' * 3)
    no_duplicates = '--check=test -z "$(sort "$QUORATE_TEST_DIR/numbers" | uniq -d)"'
    [holder] = judge(tmp_path, ["--plan=plan", "--copies=2", no_duplicates], tmp_path / "holder.py")
    assert holder.returncode == 1, holder.stdout
    assert "is paused during its own work" in holder.stdout
