"""WebAssembly in Chromium and the native program give the same results, byte for byte."""

import json
import os
import unittest

from visit import Visit

# The last ones exceed 32 bits.
FIRST_SEEDS = [0, 2**32, 2**64 - 1_000]
SEEDS_EACH = int(os.environ.get("BROWSER_SEEDS", 12))


class Results(Visit):
    def setUp(self):
        super().setUp()
        self.open("#overview")

    def job(self, job):
        return self.browser.execute_script("return import('./serverless.js').then(({run}) => run(arguments[0]))", json.dumps(job))

    def plan(self, seed):
        return json.loads(self.job({"Draw": seed}))["plan"]

    def compare(self, plan, what):
        """Compares every step, the clients' history and the scene. Returns the steps and the verdict."""
        traced = json.loads(self.job({"Trace": {"plan": plan}}))
        history = self.folder / "history"
        history.unlink(missing_ok=True)
        printed = self.native("sim", "--plan", "-", "--trace", "--history", history, text=plan)
        steps = "\n".join(traced["steps"])
        # The program prints its counts after the steps.
        self.assert_same(steps, "\n".join(printed.splitlines()[: steps.count("\n") + 1]), f"the steps of {what}")
        self.assert_same(traced["history"], history.read_text(), f"the history of {what}")
        scene = self.job({"Run": {"plan": plan}})
        self.assert_same(scene, self.native_file("sim", "--plan", "-", "--scene", text=plan), f"the scene of {what}")
        return steps, json.loads(scene.splitlines()[-1])

    def test_a_seed_gives_the_native_plan_and_history(self):
        for seed in (first + more for first in FIRST_SEEDS for more in range(SEEDS_EACH)):
            with self.subTest(seed=seed):
                plan = self.plan(seed)
                self.assert_same(plan, self.native_file("sim", "--seed", seed, "--save-plan"), "the plan")
                self.assertIs(self.compare(plan, f"seed {seed}")[1]["held"], True)

    def test_each_injected_fault_gives_the_native_history(self):
        faults = self.browser.execute_script(
            "return import('./plan.js').then(({FAULTS, withKind}) => Object.keys(FAULTS).map((kind) => withKind({at_ms: 3000}, kind)))"
        )
        plans = (self.plan(seed).splitlines() for seed in range(100))
        # Most faults aim at the leader. Upgrades restart nodes, so there may be none.
        settings, *lines = next(plan for plan in plans if json.loads(plan[0])["nodes"] == 3 and "upgrades" not in json.loads(plan[0]))
        operations = [line for line in lines if "fault" not in json.loads(line)]
        calm, _ = self.compare("\n".join([settings, *operations]), "no fault")
        steps = {}
        for fault in faults:
            if fault["fault"] == "break":
                fault["a"] = 2  # The leader may be the other end.
            with self.subTest(fault=fault):
                steps[fault["fault"]], _ = self.compare("\n".join([settings, json.dumps(fault), *operations]), fault["fault"])
                # Log time that is right needs no repair.
                self.assertTrue(steps[fault["fault"]] != calm or fault["fault"] == "repair_time", "the fault had no effect")
        self.assertIn("cannot apply", steps["panic"], "a panic must unwind, as it does natively")

    def test_each_planted_bug_gives_the_native_violation(self):
        bugs = json.loads(self.job("Bugs"))
        self.assertTrue(bugs)
        for bug in bugs:
            with self.subTest(bug=bug["name"]):
                plan = self.native_file("sim", "--seed", bug["seed"], "--bug", bug["name"], "--save-plan")
                self.assertIs(self.compare(plan, bug["name"])[1]["held"], False)

    def test_each_experiment_gives_the_native_scenes(self):
        names = [experiment["name"] for experiment in json.loads(self.job("Catalogue"))]
        self.assertEqual(len(names), len(os.listdir("../../../crates/lab/experiments/files")))
        for name in names:
            for variant in ("bug", "fixed"):
                with self.subTest(name=name, variant=variant):
                    native = self.native_file("lab", "run", name, "--variant", variant, "--scene")
                    self.assert_same(self.job({"Experiment": [name, variant]}), native, "the scene")


if __name__ == "__main__":
    unittest.main()
