"""A visit of the built site in Chromium, and the native program to compare it with.

A plain file server has the site under a sub-path, as GitHub Pages would. The browser resolves no other address.
"""

import functools
import http.server
import os
import shutil
import subprocess
import tempfile
import threading
import unittest
from pathlib import Path

from selenium import webdriver
from selenium.common.exceptions import WebDriverException
from selenium.webdriver.support.wait import WebDriverWait

# The time limit for one condition. A browser on an overloaded machine is very slow.
LIMIT_SECONDS = 300
FLAGS = ["--headless", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--no-proxy-server", "--window-size=1280,1000"]


class Files(http.server.SimpleHTTPRequestHandler):
    def log_message(self, *_):
        pass


class Visit(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.site = self.folder / "some/project"
        self.site.parent.mkdir()
        self.site.symlink_to(Path(os.environ["BROWSER_SITE"]).resolve())
        server = self.enterContext(http.server.ThreadingHTTPServer(("127.0.0.1", 0), functools.partial(Files, directory=self.folder)))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.shutdown)
        self.home = f"http://127.0.0.1:{server.server_port}/some/project/"
        self.start_browser()

    def start_browser(self):
        """Continues in a new browser, which shares nothing with earlier ones."""
        options = webdriver.ChromeOptions()
        for flag in [*FLAGS, "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"]:
            options.add_argument(flag)
        options.set_capability("goog:loggingPrefs", {"browser": "SEVERE"})
        self.browser = self.enterContext(webdriver.Chrome(options, webdriver.ChromeService(shutil.which("chromedriver"))))
        self.browser.command_executor.client_config.timeout = LIMIT_SECONDS
        self.browser.set_script_timeout(LIMIT_SECONDS)

    def open(self, anchor):
        self.browser.get(f"{self.home}lab/{anchor}")

    def until(self, what, condition):
        return WebDriverWait(self.browser, LIMIT_SECONDS, 0.1, [WebDriverException]).until(lambda _: condition(), what)

    def find(self, selector):
        return self.browser.find_element("css selector", selector)

    def click(self, selector):
        self.until(selector, lambda: self.find(f"{selector}:not([aria-disabled=true])").click() or True)

    def sees(self, selector, text=""):
        self.until(f"{text!r} in {selector}", lambda: self.find(selector).is_displayed() and text in self.find(selector).text)
        return self.find(selector).text

    def screenshot(self, name):
        self.browser.save_screenshot(f"{os.environ['WORK']}/{name}.png")

    def native(self, *arguments, text=None):
        """The output of the program. It ends with 1 if a rule is violated."""
        done = subprocess.run([os.environ["QUORATE_PROGRAM"], *map(str, arguments)], input=text, capture_output=True, text=True)
        self.assertIn(done.returncode, (0, 1), done.stderr)
        return done.stdout

    def native_file(self, *arguments, text=None):
        """What the program writes to the file of its last option."""
        file = self.folder / "output"
        file.unlink(missing_ok=True)
        self.native(*arguments, file, text=text)
        return file.read_text()

    def assert_same(self, browser, native, what):
        """Names the first line that differs. A diff of megabytes would take too long."""
        self.assertTrue(native, what)
        for number, lines in enumerate(zip(browser.splitlines(), native.splitlines()), 1):
            self.assertEqual(*lines, f"line {number} of {what}, in the browser and natively")
        self.assertEqual(len(browser), len(native), what)
