"""What an SDK sends must return from the export, and each SDK must accept every exported line."""

import json
import subprocess
import unittest
from datetime import datetime, timezone
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener

from cloudevents.core.bindings.http import HTTPMessage, to_binary_event, to_structured_event
from cloudevents.core.formats.json import JSONFormat
from cloudevents.core.v1.event import CloudEvent
from nodes import TIMEOUT, Nodes

PAYLOADS = [
    ("application/json", {"total": 12.5, "items": ["é", None]}),
    ("text/plain; charset=utf-8", "two\nlines €"),
    ("application/octet-stream", b"\xff\x00"),
    ("application/json", None),
]


def events(prefix, subject='50 % "off" €'):
    time = datetime(2026, 1, 31, 9, 0, 0, 250000, timezone.utc)
    common = {"source": "https://shop.example/a%20b", "type": "Paid", "subject": subject}
    common |= {"time": time, "partitionkey": "ada", "dataschema": "urn:paid", "region": "eu"}
    return [
        CloudEvent(common | {"id": f"{prefix}{n}", "datacontenttype": media}, data)
        for n, (media, data) in enumerate(PAYLOADS)
    ]


def texts(events):
    return [JSONFormat().write(event).decode() for event in events]


def batch(texts):
    """The SDKs write no batches, so this joins what they write."""
    headers = {"content-type": "application/cloudevents-batch+json"}
    return HTTPMessage(headers, f"[{','.join(texts)}]".encode())


def content(event):
    attributes = event.get_attributes().items()
    return {name: value for name, value in attributes if not name.startswith("quorate")}, event.get_data()


def javascript(*arguments, text):
    command = ["node", "sdk.js", *arguments]
    return subprocess.check_output(command, input=text, text=True, timeout=TIMEOUT).splitlines()


class Sdks(unittest.TestCase):
    maxDiff = None

    def setUp(self):
        self.nodes = Nodes(self, "http")

    def url(self):
        return f"http://{self.nodes.addresses[self.nodes.running()[0].id]}/events/orders"

    def post(self, message):
        request = Request(self.url(), message.body, message.headers, method="POST")
        with build_opener(ProxyHandler({})).open(request, timeout=TIMEOUT) as response:
            return int(response.headers["quorate-appended"])

    def exported(self):
        """The export, as Python's SDK reads it. JavaScript's must find the same events."""
        text = self.nodes.run("events", "export", "--format=cloudevents", "-", "orders").stdout
        found = [JSONFormat().read(CloudEvent, line) for line in text.splitlines()]
        self.assertEqual(javascript("read", text=text), [event.get_id() for event in found])
        return [content(event) for event in found]

    def test_python_sends_in_each_mode_and_repeats_in_the_others(self):
        binary, structured, batched = events("a"), events("b"), events("c")
        self.assertEqual([self.post(to_binary_event(event)) for event in binary], [1] * 4)
        self.assertEqual([self.post(to_structured_event(event)) for event in structured], [1] * 4)
        sent = binary + structured + batched
        self.assertEqual(self.post(batch(texts(sent + batched))), 4)
        self.nodes.node(1).kill()
        self.nodes.leader()
        for mode in to_binary_event, to_structured_event:
            self.assertEqual([self.post(mode(event)) for event in sent], [0] * 12)
        self.assertEqual(self.exported(), [content(event) for event in sent])

    def test_javascript_sends_in_both_of_its_modes(self):
        # This SDK does not encode headers, and cannot send the bytes that it has read from data_base64.
        sent = events("a", "plain")[:2] + events("b", "plain")[1::-1]
        for appended in "1", "0":
            answers = javascript("send", self.url(), text="\n".join(texts(sent)))
            self.assertEqual(answers, [appended] * 4)
        self.assertEqual(self.exported(), [content(event) for event in sent])

    def test_a_malformed_batch_stores_nothing(self):
        good = texts(events("a"))
        with self.assertRaises(HTTPError) as raised:
            self.post(batch([*good, good[0].replace("2026-01-31", "yesterday")]))
        self.assertEqual(raised.exception.code, 400)
        self.assertEqual(json.load(raised.exception)["metadata"], {"attribute": "time", "index": "4"})
        self.assertEqual(self.post(batch(good)), 4)

    def test_the_sdks_read_imported_and_native_events(self):
        sent = events("a")
        self.nodes.run("events", "import", "--format=cloudevents", "-", "orders", text="\n".join(texts(sent)))
        native = {"type": "T", "data": [1], "tags": ["t"], "metadata": {"Odd-Name": "x", "by": "me"}}
        self.nodes.run("events", "append", "orders", text=json.dumps(native))
        *imported, (attributes, data) = self.exported()
        self.assertEqual(imported, [content(event) for event in sent])
        self.assertEqual((attributes["source"], attributes["by"], data), ("/quorate/streams/orders", "me", [1]))


if __name__ == "__main__":
    unittest.main()
