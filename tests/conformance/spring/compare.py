"""Gives Spring's server and Quorate the same files and requests, and then runs an application against Quorate."""

import base64
import contextlib
import json
import os
import random
import re
import signal
import socket
import subprocess
import time
import traceback
import urllib.error
import urllib.request
from pathlib import Path

HERE = Path(__file__).resolve().parent
WORK = Path(os.environ["WORK"])
PROGRAM = os.environ["QUORATE_PROGRAM"]
WITH_ORIGINS = "application/vnd.spring-cloud.config-server.v2+json"
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-cp"]
# These ports lie below those of outgoing connections.
BASE = int(os.environ.get("SPRING_BASE_PORT", 20000 + random.randrange(100) * 100))
ORACLE = f"http://127.0.0.1:{BASE + 99}"
NODES = [f"http://127.0.0.1:{BASE + 80 + node}/config" for node in (1, 2, 3)]
# The reference lists these cases among the differences.
ONLY_SPRING_LOADS = {"null-key.yml", "inactive-include.yml", "profile-name.yml"}


def wait_for(what, condition):
    deadline = time.monotonic() + 180
    while not condition():
        assert time.monotonic() < deadline, f"gave up waiting for {what}"
        time.sleep(0.1)


def is_open(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextlib.contextmanager
def running(name, command, **options):
    with open(WORK / f"{name}.log", "w") as log:
        options = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log, **options}
        with subprocess.Popen(command, cwd=WORK, text=True, **options) as process:
            try:
                yield process
            finally:
                process.terminate()


def quorate(*arguments, check=True):
    done = subprocess.run([PROGRAM, "--timeout", "60s", *arguments], cwd=WORK, capture_output=True, text=True)
    assert done.returncode == 0 or not check, done.stderr
    return done


def publish(name, text):
    """Gives a file to both servers. Returns Quorate's refusal, if any."""
    file = WORK / "files" / name
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_bytes(text.encode())
    done = quorate("config", "publish", name, file, check=False)
    assert done.returncode == 0 or "Spring" in done.stderr, done.stderr
    return done.stderr if done.returncode else None


def get(server, path, accept=WITH_ORIGINS):
    """An answer as text, without what the guide lists as different: the folder of a source, and the version."""
    headers = {"Accept": accept}
    if server != ORACLE:
        token = (WORK / "quorate-data/admin.token").read_text().strip()
        headers["Authorization"] = "Basic " + base64.b64encode(f"admin:{token}".encode()).decode()
    try:
        with urllib.request.urlopen(urllib.request.Request(f"{server}/{path}", headers=headers), timeout=60) as response:
            assert response.headers.get_content_type() == accept
            answer = json.load(response)
    except urllib.error.HTTPError as error:
        # Spring answers 500 if it cannot load a file.
        assert error.code == 400 or (server == ORACLE and error.code == 500), f"{server}/{path}: {error.read()}"
        return "refused"
    answer["version"] = None
    for source in answer["propertySources"] if server == ORACLE else []:
        name = re.search(re.escape(f"{WORK}/files/") + r"([^\]]*).*?( \(document #\d+\))?$", source["name"])
        source["name"] = "".join(name.groups(""))
    return json.dumps(answer, separators=(",", ":"))


def differences(path):
    pairs = [(get(ORACLE, path, accept), get(NODES[0], path, accept)) for accept in (WITH_ORIGINS, "application/json")]
    return [f"{path}\n  Spring:  {theirs}\n  Quorate: {ours}" for theirs, ours in pairs if theirs != ours][:1]


def cases():
    """The files of cases.txt by their marks and names, and its requests."""
    files, requests, label, current = {}, [], None, None
    for line in (HERE / "cases.txt").read_text(encoding="utf-8").splitlines():
        mark, rest = line[:3], line[3:]
        if mark == "== ":
            label, current = rest, None
        elif mark == "?? ":
            requests.append(f"{rest}/{label.replace('/', '(_)')}")
            current = None
        elif mark in ("-- ", "!! "):
            current = (mark, f"{label}/spring/{rest}")
            files[current] = ""
        elif current:
            for name, character in {"<SP>": " ", "<TAB>": "\t", "<CR>": "\r", "<BOM>": "\ufeff"}.items():
                line = line.replace(name, character)
            files[current] += line + "\n"
    return files, requests


def written_cases_have_equal_answers():
    files, requests = cases()
    for (mark, name), text in files.items():
        refusal = publish(name, text)
        assert bool(refusal) == (mark == "!! "), f"{name}: {refusal or 'published'}"
        if refusal:
            answer = get(ORACLE, f"{Path(name).stem}/default/{name.split('/')[0]}")
            assert (answer != "refused") == (Path(name).name in ONLY_SPRING_LOADS), name
    recorded = "".join(f"{path} {get(ORACLE, path)}\n" for path in requests)
    if os.environ.get("UPDATE_EXPECT"):
        (HERE / "answers.txt").write_text(recorded)
    assert (HERE / "answers.txt").read_text() == recorded, "answers.txt is out of date; set UPDATE_EXPECT=1"
    wrong = [difference for path in requests for difference in differences(path)]
    assert not wrong, "\n".join(wrong)
    print(f"{len(files)} files, {len(requests)} requests")


def only_spring_makes_a_property_of_an_empty_table():
    def properties(server):
        return json.loads(get(server, "empty/default/different", "application/json"))["propertySources"][0]["source"]

    assert not publish("different/spring/empty.yml", "table: {}\nlist: [1, {}]\n")
    assert properties(ORACLE) == {"table": "", "list[0]": 1, "list[1]": ""}
    assert properties(NODES[0]) == {"list[0]": 1}


def random_files_have_equal_answers():
    seed = int(os.environ.get("SPRING_SEED", 1))
    rng = random.Random(seed)

    def text(pieces, most):
        return "".join(rng.choices(pieces, k=rng.randint(1, most)))

    def condition(depth):
        if depth == 0 or rng.random() < 0.4:
            return rng.choice(["", "", "!"]) + rng.choice("abc")
        return rng.choice(["(", "!("]) + rng.choice([" & ", "|"]).join(condition(depth - 1) for _ in range(2)) + ")"

    numeric = [*"00115789_.:-+e", "0x", "0b", "F", "30", "E+"]
    characters = [*"aabc  ==:,\t#!é", "\\\\", "\\ ", "\\=", "\\t", "\\u0041", "[]=", "\\\n x"]
    wrong = []
    for number in range(100):
        label = f"random-{number}"
        # Each has a digit and does not end with a colon, so that it is a scalar that SnakeYAML can convert.
        scalars = [rng.choice(["", "-", "+", "."]) + rng.choice("0019") + text(numeric, 4).rstrip(":") for _ in range(100)]
        lines = [rng.choice(["#---", "!---", "# a", ""]) if rng.random() < 0.2 else "k" + text(characters, 9) for _ in range(40)]
        parts = [f"spring.config.activate.on-profile: '{condition(2)}'\n" for _ in range(5)]
        for name, content in {
            "shop.yml": "".join(f"k{index}: {scalar}\n" for index, scalar in enumerate(scalars)),
            rng.choice(["shop", "application-a"]) + ".properties": "\n".join([*lines, "last=1\n"]),
            rng.choice(["application", "shop-b"]) + ".yaml": "---\n".join(parts),
        }.items():
            refusal = publish(f"{label}/spring/{name}", content)
            assert not refusal, refusal
        wrong += differences(f"shop/{','.join(rng.sample('abc', rng.randint(1, 3)))}/{label}")
    assert not wrong, f"SPRING_SEED={seed}: {len(wrong)} differ; the first is {wrong[0]}"


def an_application_needs_a_token_and_refreshes_across_a_killed_node():
    for name, text in {
        "application.yml": "shop:\n  greeting: hello\n  workers: 1\n  timeout: 5s\n",
        "shop.yml": "shop.hosts: [a, b]\n---\nspring.config.activate.on-profile: prod\nshop.audit: on\n",
        "shop-prod.properties": "shop.workers=8\nshop.greeting=hello from ${spring.application.name}\n",
    }.items():
        assert not publish(f"team/spring/{name}", text)
    quorate("namespace", "create", "team")
    quorate("user", "create", "shop", "--role", "team/reader")
    token = quorate("token", "create", "shop").stdout.strip()
    command = [*JAVA, "classes:client/*", "shop.Shop", "--spring.main.web-application-type=none", "--spring.application.name=shop"]
    command += ["--spring.profiles.active=prod", "--spring.cloud.config.label=team"]
    command += ["--spring.config.import=configserver:", f"--spring.cloud.config.uri={','.join(NODES)}"]
    with running("shop-without-token", command) as shop:
        assert shop.wait(180) != 0
    assert "UNAUTHENTICATED" in (WORK / "shop-without-token.log").read_text()

    def settings(shop):
        return next((line.strip() for line in shop.stdout if line.startswith("Settings[")), "it has ended")

    expected = "Settings[greeting=hello from shop, workers={}, timeout=PT5S, hosts=[a, b], audit=true]"
    options = {"env": {**os.environ, "SPRING_CLOUD_CONFIG_PASSWORD": token}, "stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with running("shop", ["timeout", "300", *command], **options) as shop:
        assert (found := settings(shop)) == expected.format(8), found
        first = subprocess.check_output(["pgrep", "-P", str(up.pid), "-f", f"127.0.0.1:{BASE + 81}"])
        os.kill(int(first), signal.SIGKILL)
        assert not publish("team/spring/shop-prod.properties", "shop.workers=9\nshop.greeting=hello from shop\n")
        print(file=shop.stdin, flush=True)
        assert (found := settings(shop)) == expected.format(9), found
        quorate("config", "rollback", "team/spring/shop-prod.properties", "1")
        print(file=shop.stdin, flush=True)
        assert (found := settings(shop)) == expected.format(8), found
    assert not is_open(BASE + 81), "the first node has returned"


native = "--spring.cloud.config.server.native"
server = [*JAVA, "classes:server/*:client/*", "oracle.Server", "--server.address=127.0.0.1", f"--server.port={BASE + 99}"]
server += ["--spring.profiles.active=native", "--spring.cloud.config.server.encrypt.enabled=false"]
server += [f"{native}.search-locations=file:{WORK}/files/{{label}}/spring/", f"{native}.add-label-locations=false"]
with running("spring", server), running("up", [PROGRAM, "up", "--http", "--auth", "--base-port", str(BASE)]) as up:
    wait_for("Quorate", lambda: "leader" in (WORK / "up.log").read_text())
    wait_for("Spring's server", lambda: is_open(BASE + 99))
    for test in (
        written_cases_have_equal_answers,
        only_spring_makes_a_property_of_an_empty_table,
        random_files_have_equal_answers,
        an_application_needs_a_token_and_refreshes_across_a_killed_node,
    ):
        try:
            test()
            outcome = "pass"
        except Exception:
            traceback.print_exc()
            outcome = "fail"
        with open(f"{WORK}.results", "a") as results:
            print(outcome, test.__name__, file=results)
