"""One of the two servers, and the form in which their answers are compared."""

import hashlib
import itertools
import time

from kafka.record import MemoryRecords

from nodes import eventually
from wire import exchange, schema

NOW = int(time.time()) * 1000
TOPIC, BROKER = 2, 4
CHANGES = {"CreateTopics", "DeleteTopics", "CreatePartitions", "AlterConfigs", "IncrementalAlterConfigs"}
# These fields identify an element of a list, whose order has no meaning.
KEYS = ["ApiKey", "GroupId", "ResourceName", "Name", "Topic", "Key", "PartitionIndex", "Partition", "Index"]
PROSE = {"ErrorMessage", "Documentation"}
# These differ between two runs of Kafka, so only their presence is compared.
VARYING = {"ClusterId", "ProducerId", "MemberId", "Leader", "LogAppendTimeMs", "FinalizedFeaturesEpoch"}
VARYING |= {"LogDir", "TotalBytes", "UsableBytes", "PartitionSize"}


def records_of(data):
    """Yields the offset, the timestamp, its type, the key, the value and the headers of each record."""
    batches = MemoryRecords(data or b"")
    while batch := batches.next_batch():
        assert batch.validate_crc()
        for each in batch:
            yield each.offset, each.timestamp, each.timestamp_type, each.key, each.value, each.headers


def digest(value):
    text = repr(value)
    return text if len(text) < 200 else hashlib.sha256(text.encode()).hexdigest()[:16]


class Server:
    def __init__(self, address, is_kafka):
        self.address, self.is_kafka, self.outcomes, self.ids = address, is_kafka, {}, {}
        self.barriers = itertools.count(10**9)
        self.served = {api["ApiKey"]: api for api in exchange(address, "ApiVersions", 0, {})["ApiKeys"]}
        self.peer = self
        self.create("barrier")

    def versions(self, api):
        """The versions that both servers announce, and that Kafka can decode."""
        request = schema(api + "Request")
        both = [server.served[request["apiKey"]] for server in (self, self.peer)]
        lowest = max(int(request["validVersions"].split("-")[0]), *(own["MinVersion"] for own in both))
        return range(lowest, min(own["MaxVersion"] for own in both) + 1)

    def call(self, api, version=None, **body):
        response = exchange(self.address, api, self.versions(api)[-1] if version is None else version, body)
        if self.is_kafka and api in CHANGES and not body.get("validateOnly"):
            self.settle()
        return response

    def settle(self):
        """Kafka's broker applies a change after acknowledging it. It has finished once it shows the next but one."""
        for value in map(str, itertools.islice(self.barriers, 2)):
            resource = {"ResourceType": TOPIC, "ResourceName": "barrier", "Configs": [{"Name": "retention.ms", "Value": value}]}
            exchange(self.address, "IncrementalAlterConfigs", 0, {"Resources": [resource]})
            eventually("Kafka's broker", lambda: self.settings(["barrier"])["barrier"].get("retention.ms", {}).get("Value") == value)

    def probe(self, case, api, version=None, **body):
        """Calls, and keeps the response for the comparison."""
        response = self.call(api, version, **body)
        self.note(f"{api}{'' if version is None else f' v{version}'} {case}", "closed" if response is None else response)
        return response

    def note(self, path, value):
        if isinstance(value, dict):
            # Clients ignore the other fields beside an error.
            for name in ["ErrorCode"] if value.get("ErrorCode") else value:
                self.note(f"{path}/{name}", self.comparable(name, value[name]))
        elif isinstance(value, list) and all(isinstance(item, dict) for item in value):
            for number, item in enumerate(value):
                self.note(f"{path}[{next((str(item[key])[:60] for key in KEYS if key in item), number)}]", item)
        else:
            assert self.outcomes.setdefault(path, digest(value)) == digest(value), f"two outcomes for {path}"

    def comparable(self, name, value):
        if name in PROSE:
            return []
        if name == "AbortedTransactions":
            return value or []  # Null and an empty list mean the same.
        if name in VARYING:
            return "none" if value in (None, "", -1) else "some"
        if name == "Records":
            return tuple(records_of(value))
        if name == "Port":
            return self.address.endswith(f":{value}")
        if name == "TopicId":
            return next((topic for topic, id in self.ids.items() if id == value), "some" if any(value) else "none")
        if name == "LeaderEpoch":
            return "current" if value == self.epoch else value
        return value

    def create(self, topic, partitions=1, settings=None):
        """Returns the fields that name the topic in any request."""
        [created] = self.call("CreateTopics", Topics=[new_topic(topic, partitions, settings)], timeoutMs=60_000)["Topics"]
        assert not created["ErrorCode"], created
        [found] = self.call("Metadata", Topics=[{"Name": topic}])["Topics"]
        self.ids[topic], self.epoch = found["TopicId"], found["Partitions"][0]["LeaderEpoch"]
        return {"Name": topic, "Topic": topic, "TopicId": found["TopicId"]}

    def settings(self, topics):
        resources = [{"ResourceType": TOPIC, "ResourceName": topic, "ConfigurationKeys": None} for topic in topics]
        results = self.call("DescribeConfigs", Resources=resources)["Results"]
        return {result["ResourceName"]: {entry["Name"]: entry for entry in result["Configs"]} for result in results}


def configs(settings):
    return [{"Name": name, "Value": value} for name, value in (settings or {}).items()]


def new_topic(name, partitions=1, settings=None):
    return {"Name": name, "NumPartitions": partitions, "ReplicationFactor": -1, "Configs": configs(settings)}


def produce(topic, data, partition=0, acks=-1):
    return {"Acks": acks, "TimeoutMs": 60_000, "TopicData": [topic | {"PartitionData": [{"Index": partition, "Records": data}]}]}


def fetch(topic, offset, **fields):
    return {"Topics": [topic | {"Partitions": [{"FetchOffset": offset, "PartitionMaxBytes": 1 << 20} | fields]}]}
