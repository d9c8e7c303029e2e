"""A reader uses the site's laboratory with clicks, and sends its address to another."""

import json
import shutil
import unittest

from selenium.webdriver import Keys

from visit import Visit

STATUS = "q-simulator .status-line"
HELD = "Every guarantee held"
NEXT = "q-experiments [data-player=next]"


def normalized(scene):
    """JavaScript has only floats, and orders some keys differently."""
    return "\n".join(json.dumps(json.loads(line, parse_int=float), sort_keys=True) for line in scene.splitlines())


class Page(Visit):
    def plan(self):
        return self.find("[name=plan]").get_property("value")

    def recording(self):
        """What "Save recording" offers."""
        self.browser.execute_script("URL.createObjectURL = (blob) => { window.saved = blob.text(); return 'javascript:void 0'; }")
        self.click("[data-action=save-scene]")
        return normalized(self.browser.execute_script("return window.saved"))

    def send_address(self):
        address = self.browser.current_url
        self.assertEqual(self.browser.get_log("browser"), [])
        self.start_browser()
        self.browser.get(address)

    def test_the_start_page_leads_to_an_experiment_whose_run_can_be_shared(self):
        self.browser.get(self.home)
        self.click("main a[href='lab/index.html']")
        self.sees("[data-experiment=fencing]")
        self.screenshot("course")
        self.click("[data-experiment=isolated-leader]")
        self.click("[data-action=run-bug]")
        self.sees("q-experiments q-stage")
        self.send_address()
        self.sees(NEXT)
        self.find(NEXT).send_keys(Keys.END)
        self.sees("[data-variant=bug] .badge", "guarantee violated")
        self.screenshot("experiment")
        self.click("[data-action=run-fixed]")
        self.sees("[data-variant=fixed][aria-current=true]")
        self.find(NEXT).send_keys(Keys.END)
        self.sees("[data-variant=fixed] .badge", "guarantee held")

    def test_the_address_holds_the_seed_and_the_injected_faults(self):
        self.open("#simulator")
        self.click("[data-action=run-seed]")
        self.sees(STATUS, HELD)
        self.assertTrue(self.browser.current_url.endswith("#simulator?seed=1"))
        drawn = self.recording()
        self.click(".plan summary")
        self.click("[data-action=remove]")
        self.click("[data-action=add]")
        self.click(".plan [name=fault] [value=pause]")
        self.sees(STATUS, "The plan has changed")
        self.click("[data-action=run-plan]")
        self.sees(STATUS, HELD)
        self.click("[data-action=share]")
        self.sees(STATUS, "copied")
        self.click("[data-action=verdict]")
        self.screenshot("simulator")
        plan = self.plan()
        self.assertEqual(json.loads(plan.splitlines()[1])["fault"], "pause")
        self.assertLess(len(self.browser.current_url), 300)

        self.send_address()
        self.sees(STATUS, HELD)
        self.assertEqual(self.plan(), plan)
        native = normalized(self.native_file("sim", "--plan", "-", "--scene", text=plan))
        self.assert_same(self.recording(), native, "the recording")
        self.assertTrue(native != drawn, "the faults had no effect")

    def test_a_planted_bug_is_shrunk_and_shared(self):
        self.open("#simulator")
        self.click("[name=bug] [value=read-without-quorum]")
        self.click("[data-action=expose]")
        violation = self.sees(f"{STATUS} strong", "Violated")
        self.click("[data-action=shrink]")
        self.sees(STATUS, "Shrunk from")
        plan = self.plan()
        self.send_address()
        self.sees(STATUS, violation)
        self.assertEqual(self.plan(), plan)
        self.click("[data-action=verdict]")
        self.sees("q-simulator [data-held=false]")
        self.screenshot("violation")

    def test_the_tab_responds_during_a_long_run_and_cancels_it(self):
        self.open("#simulator?seed=1")
        self.sees(STATUS, HELD)
        settings = json.loads(self.plan().splitlines()[0]) | {"faults_until_ms": 3_600_000, "heartbeat_ms": 1}
        (self.folder / "long.jsonl").write_text(json.dumps(settings))
        self.find("q-simulator [type=file]").send_keys(str(self.folder / "long.jsonl"))
        workers = lambda: [target for target in self.browser.execute_cdp_cmd("Target.getTargets", {})["targetInfos"] if target["type"] == "worker"]
        self.sees(STATUS, "Running the plan")
        self.until("a worker", workers)
        self.click("[data-action=cancel]")
        self.sees(STATUS, "Cancelled")
        self.until("the worker to end", lambda: not workers())
        self.click("[data-action=run-seed]")
        self.sees(STATUS, HELD)

    def test_a_bad_address_is_explained(self):
        for anchor, message in [
            ("#simulator?seed=many", "seed must be an integer"),
            ("#simulator?seed=1&changes=W1swLDFd", "changes in this address are damaged"),
            (f"#simulator?seed={2**64}", "seed must be an integer"),
            ("#simulator?seed=1&bug=moth", "moth"),
            ("#simulator/nothing", "There is no plan for an experiment"),
        ]:
            self.open(anchor)
            self.sees(f"{STATUS} .bad", message)
        self.open("#experiments/nothing")
        self.sees("q-experiments [role=alert]", "There is no experiment")
        self.open("#experiments/fencing?run=away")
        self.sees("q-experiments .status-line", "There is no variant")

    def test_tabs_that_need_real_sockets_give_the_command(self):
        self.open("")
        for tab in ("overview", "cluster", "data"):
            self.click("nav [href='#experiments']")
            self.sees("[data-experiment=fencing]")
            self.click(f"nav [href='#{tab}']")
            self.assertIn("quorate lab", self.sees("q-no-cluster", "real sockets"))
        self.screenshot("no-cluster")
        self.assertEqual(self.browser.get_log("browser"), [])

    def test_a_missing_damaged_or_crashing_program_is_explained(self):
        built = self.site.resolve()
        self.site.unlink()
        shutil.copytree(built / "lab", self.site / "lab", ignore=shutil.ignore_patterns("*.wasm"))
        self.open("#experiments")
        self.sees("q-experiments [role=alert]", "built without the simulator")
        (self.site / "lab/quorate.wasm").write_text("<html>")
        self.click("[data-action=retry]")
        self.sees("q-experiments [role=alert]", "cannot run the simulator")
        # (module (func (export "wasi:cli/run@0.2.12#run") unreachable))
        trap = f"0061736d01000000 010401600000 03020100 071b0117 {b'wasi:cli/run@0.2.12#run'.hex()} 0000 0a05010300000b"
        (self.site / "lab/quorate.wasm").write_bytes(bytes.fromhex(trap))
        self.browser.execute_cdp_cmd("Network.clearBrowserCache", {})
        self.click("[data-action=retry]")
        self.sees("q-experiments [role=alert]", "The simulation crashed: unreachable")


if __name__ == "__main__":
    unittest.main()
