"""Both providers follow the same document. They hash users differently, so each has its own set."""

import json
import os
import subprocess
import sys
import unittest

from nodes import Nodes, eventually

USERS = 2000
STAFF = 7
DOCUMENT = "shop/flags/web"
FLAGS = """
$evaluators:
  staff: {starts_with: [{var: email}, "7@"]}
flags:
  checkout:
    state: ENABLED
    variants: {new: true, old: false}
    defaultVariant: old
    targeting:
      if: [{$ref: staff}, new, {fractional: [[new, %d], [old, %d]]}]
"""


class Providers(unittest.TestCase):
    def setUp(self):
        self.nodes = Nodes(self, "flagd")
        self.applications = []

    def connect(self, ids):
        """Starts the applications. gRPC tries the nodes in this order."""
        host, port = ("ipv4:" + ",".join(self.nodes.addresses[n] for n in ids)).rsplit(":", 1)
        settings = {
            "FLAGD_RESOLVER": "in-process",
            "FLAGD_HOST": host,
            "FLAGD_SYNC_PORT": port,
            "FLAGD_SOURCE_SELECTOR": "shop/web",
            "FLAGD_DEADLINE_MS": "5000",
            "FLAGD_RETRY_BACKOFF_MAX_MS": "1000",
        }
        for command in [sys.executable, "-B", "application.py"], ["node", "application.js"]:
            with open(self.nodes.directory / f"{command[-1]}.log", "w") as log:
                pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": log}
                process = subprocess.Popen(command, env=os.environ | settings, text=True, **pipes)
            self.addCleanup(process.communicate)
            self.addCleanup(process.kill)
            self.applications.append(process)

    def publish(self, percent):
        text = FLAGS % (percent, 100 - percent)
        self.nodes.run("config", "publish", DOCUMENT, "-", "--format=yaml", text=text)

    def answers(self):
        for application in self.applications:
            print(file=application.stdin, flush=True)
        return [json.loads(application.stdout.readline()) for application in self.applications]

    def reach(self, percent, before=((), ())):
        """Waits for this share. Until then, the flag must stay on for the users in `before`."""

        def reached():
            answers = self.answers()
            for users, answer in zip(before, answers):
                self.assertLessEqual(set(users), set(answer["on"]))
            shares = [100 * len(answer["on"]) / USERS for answer in answers]
            return all(abs(share - percent) < 3 for share in shares)

        eventually(f"{percent} % of the users", reached)
        # The flags may have changed while an application went through the users for that answer.
        on = [answer["on"] for answer in self.answers()]
        self.assertTrue(all(STAFF in users for users in on))
        print(f"{percent} %: on for {[len(users) for users in on]} of {USERS} users")
        return on

    def keep_when_disconnected(self, users):
        """Waits until Node's provider reports the end of its stream; Python's does not always."""

        def disconnected():
            python, node = self.answers()
            self.assertEqual([python["on"], node["on"]], users)
            return node["status"] != "READY"

        eventually("the end of the stream", disconnected)

    def test_a_rollout_grows_and_is_rolled_back(self):
        self.publish(10)
        self.connect([1])
        tenth = self.reach(10)
        self.publish(50)
        self.reach(50, tenth)
        self.nodes.run("config", "rollback", DOCUMENT, "1")
        self.assertEqual(self.reach(10, tenth), tenth)

    def test_providers_leave_a_killed_leader(self):
        self.publish(10)
        leader = self.nodes.leader()
        self.connect(sorted(self.nodes.addresses, key=lambda n: n != leader.id))
        tenth = self.reach(10)
        leader.kill()
        self.publish(50)
        self.reach(50, tenth)

    def test_flags_outlast_the_loss_of_the_quorum(self):
        self.publish(10)
        self.connect([1])
        tenth = self.reach(10)
        self.nodes.node(2).kill()
        self.nodes.node(3).kill()
        self.keep_when_disconnected(tenth)
        self.nodes.node(2).start()
        self.publish(50)
        self.reach(50, tenth)

    def test_providers_wait_for_a_missing_document_and_keep_a_deleted_one(self):
        self.connect([1])
        eventually("an error", lambda: self.answers()[1]["status"] == "ERROR")
        self.publish(10)
        tenth = self.reach(10)
        self.nodes.run("config", "delete", DOCUMENT, "--all")
        self.keep_when_disconnected(tenth)
        self.publish(50)
        self.reach(50, tenth)


if __name__ == "__main__":
    unittest.main()
