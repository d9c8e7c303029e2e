"""Each version of each API that both servers announce, with what exists and with what does not."""

from nodes import eventually
from server import BROKER, NOW, TOPIC, configs, fetch, new_topic, produce
from wire import batch

MISSING = {"Name": "missing", "Topic": "missing", "TopicId": b"sixteen bytes..."}
RECORDS = [(b"key", b"value", [(b"name", b"data"), (b"name", None)]), (None, b"", []), (b"", None, [])]
# The consumer protocol's subscription to the topic `read`, and an assignment of its partition 0.
SUBSCRIPTION = b"\0\0\0\0\0\1\0\4read\xff\xff\xff\xff"
ASSIGNMENT = b"\0\0\0\0\0\1\0\4read\0\0\0\1\0\0\0\0\xff\xff\xff\xff"


def each(server, api):
    """Yields each version, and a function that probes it."""
    for version in server.versions(api):
        yield version, lambda case, **body: server.probe(case, api, version, **body)


def cluster(server):
    for _, probe in each(server, "ApiVersions"):
        probe("all", ClientSoftwareName="probe", ClientSoftwareVersion="1")
    for version, probe in each(server, "DescribeCluster"):
        probe("brokers", IncludeFencedBrokers=True)
        probe("operations", IncludeClusterAuthorizedOperations=True)
        probe("controllers", EndpointType=2)
    # Kafka fetches its first block of ids at the first such request.
    eventually("a producer's id", lambda: not server.call("InitProducerId", TransactionalId=None)["ErrorCode"])
    for _, probe in each(server, "InitProducerId"):
        probe("idempotent", TransactionalId=None)
    for _, probe in each(server, "SaslHandshake"):
        probe("without permissions", Mechanism="PLAIN")
    for _, probe in each(server, "SaslAuthenticate"):
        probe("without a handshake")


def records(server):
    written, read = server.create("written"), server.create("read", 2)
    for _, probe in each(server, "Produce"):
        probe("three", **produce(written, batch(RECORDS, NOW)))
        probe("missing topic", **produce(MISSING, batch(RECORDS, NOW)))
        probe("missing partition", **produce(written, batch(RECORDS, NOW), 1))
    for time in NOW, NOW + 2000, NOW + 1000:
        server.call("Produce", **produce(read, batch(RECORDS, time)))
    for version, probe in each(server, "Fetch"):
        for offset in 0, 3, 9, 10:
            probe(f"at {offset}", **fetch(read, offset))
        probe("committed", IsolationLevel=1, **fetch(read, 6))
        probe("missing topic", **fetch(MISSING, 0))
        probe("missing partition", **fetch(read, 0, Partition=2))
        probe("current epoch", **fetch(read, 6, CurrentLeaderEpoch=server.epoch))
        probe("future epoch", **fetch(read, 6, CurrentLeaderEpoch=server.epoch + 1))
        probe("unknown session", SessionId=12345, SessionEpoch=1, **fetch(read, 6))
    for version, probe in each(server, "ListOffsets"):
        # Versions 7, 8, 9 and 11 each add a special time.
        special = [-time for time, since in ((1, 1), (2, 1), (3, 7), (4, 8), (5, 9), (6, 11)) if version >= since]
        for case, time in [*zip(special, special), ("first", 0), ("between", NOW + 500), ("later", NOW + 9000)]:
            partitions = [{"PartitionIndex": index, "Timestamp": time} for index in range(3)]
            probe(f"time {case}", ReplicaId=-1, Topics=[topic | {"Partitions": partitions} for topic in (read, MISSING)])
    for _, probe in each(server, "OffsetForLeaderEpoch"):
        for case, current in ("unknown", -1), ("current", server.epoch), ("future", server.epoch + 1):
            partitions = [{"Partition": index, "LeaderEpoch": server.epoch, "CurrentLeaderEpoch": current} for index in range(3)]
            probe(f"{case} epoch", ReplicaId=-1, Topics=[topic | {"Partitions": partitions} for topic in (read, MISSING)])
    for version, probe in each(server, "DeleteRecords"):
        for case, index, offset in ("some", 0, version + 1), ("again", 0, 0), ("too many", 0, 999), ("missing partition", 1, 0):
            probe(case, TimeoutMs=60_000, Topics=[topic | {"Partitions": [{"PartitionIndex": index, "Offset": offset}]} for topic in (written, MISSING)])
    server.probe("deleted records", "Fetch", **fetch(written, 0))
    for _, probe in each(server, "DescribeLogDirs"):
        probe("named", Topics=[topic | {"Partitions": [0, 1, 2]} for topic in (read, MISSING)])


def topics(server):
    topic = server.create("described", 2, {"retention.ms": "5000000"})
    for version, probe in each(server, "Metadata"):
        probe("by name", Topics=[{"Name": "described"}])
        if version >= 4:
            probe("missing", Topics=[{"Name": "missing"}, {"Name": "a b"}], AllowAutoTopicCreation=False)
        if version >= 8:
            probe("operations", Topics=[{"Name": "described"}], IncludeTopicAuthorizedOperations=True, IncludeClusterAuthorizedOperations=True)
        if version >= 12:
            probe("by id", Topics=[topic | {"Name": None}])
            probe("missing id", Topics=[MISSING | {"Name": None}])
    for version, probe in each(server, "CreateTopics"):
        probe("new", timeoutMs=60_000, Topics=[new_topic(f"new-{version}", 2, {"retention.ms": "5000000"}), new_topic("described")])
    for version, probe in each(server, "CreatePartitions"):
        grown = server.create(f"grown-{version}")
        for case, count, dry in ("dry", 5, True), ("more", 3, False), ("same", 3, False), ("fewer", 2, False):
            probe(case, TimeoutMs=60_000, ValidateOnly=dry, Topics=[own | {"Count": count, "Assignments": None} for own in (grown, MISSING)])
        probe("assigned", TimeoutMs=60_000, Topics=[grown | {"Count": 4, "Assignments": [{"BrokerIds": [1]}]}])
        server.probe(f"grown {version}", "Metadata", Topics=[{"Name": grown["Name"]}])
    for version, probe in each(server, "DeleteTopics"):
        names = [server.create(f"deleted-{version}")["Name"], "missing"]
        probe("by name", TimeoutMs=60_000, TopicNames=names, Topics=[{"Name": name} for name in names])
        if version >= 6:
            for case, own in ("by id", server.create(f"by-id-{version}")), ("missing id", MISSING):
                probe(case, TimeoutMs=60_000, Topics=[own | {"Name": None}])

    def resources(**fields):
        return [{"ResourceType": TOPIC, "ResourceName": name} | fields for name in ("described", "missing")]

    names = ["retention.ms", "segment.ms", "cleanup.policy"]
    for version, probe in each(server, "DescribeConfigs"):
        probe("topic", Resources=resources(ConfigurationKeys=["retention.ms", "cleanup.policy", "unknown"]), IncludeDocumentation=True)
        probe("synonyms", Resources=resources(ConfigurationKeys=["cleanup.policy"]), IncludeSynonyms=True)
        keys = ["auto.create.topics.enable", "num.partitions", "default.replication.factor", "message.max.bytes", "broker.id"]
        probe("broker", Resources=[{"ResourceType": BROKER, "ResourceName": "1", "ConfigurationKeys": keys}])
    for api in "AlterConfigs", "IncrementalAlterConfigs":
        for version, probe in each(server, api):
            for case, name, dry in ("first", "retention.ms", False), ("second", "segment.ms", False), ("dry", "retention.ms", True), ("unknown", "unknown", False):
                probe(case, ValidateOnly=dry, Resources=resources(Configs=configs({name: f"{version + 1 + dry}000000"})))
                own = server.settings(["described"])["described"]
                server.note(f"{api} v{version} after {case}", {name: own[name]["Value"] for name in names if own[name]["ConfigSource"] == 1})


def groups(server):
    read = {"Name": "read", "TopicId": server.ids["read"]}

    def join(group, version=None, **fields):
        body = {"GroupId": group, "SessionTimeoutMs": 600_000, "RebalanceTimeoutMs": 60_000, "ProtocolType": "consumer"}
        body |= {"Protocols": [{"Name": "range", "Metadata": SUBSCRIPTION}]} | fields
        first = server.call("JoinGroup", version, **body)
        joined = server.call("JoinGroup", version, **body, MemberId=first["MemberId"]) if first["ErrorCode"] == 79 else first
        server.note(f"JoinGroup {group} first error", first["ErrorCode"])
        server.note(f"JoinGroup {group}", joined)
        own = {"GroupId": group, "MemberId": joined["MemberId"], "GenerationId": joined["GenerationId"]}
        return own | {"ProtocolType": "consumer", "ProtocolName": "range", "Assignments": [own | {"Assignment": ASSIGNMENT}]}

    def commit(group, offset, metadata="note", topics=(read,), **fields):
        partitions = [{"PartitionIndex": 0, "CommittedOffset": offset, "CommittedMetadata": metadata, "CommittedLeaderEpoch": 0}]
        return {"GroupId": group, "Topics": [topic | {"Partitions": partitions} for topic in topics]} | fields

    def offsets(group, topics):
        own = {"GroupId": group, "Topics": topics and [topic | {"PartitionIndexes": [0, 1]} for topic in topics]}
        return own | {"Groups": [own]}

    # Kafka creates the topic for offsets at the first such request.
    eventually("the coordinator", lambda: not server.call("FindCoordinator", 0, Key="g")["ErrorCode"])
    eventually("the groups", lambda: not server.call("OffsetFetch", 2, **offsets("g", None))["ErrorCode"])
    for _, probe in each(server, "FindCoordinator"):
        probe("group", Key="g", CoordinatorKeys=["g", "h"])
    for version in server.versions("JoinGroup"):
        join(f"join-{version}", version)
    for version, probe in each(server, "SyncGroup"):
        member = join(f"sync-{version}")
        probe("stale", **member | {"GenerationId": 9})
        probe("other protocol", **member | {"ProtocolName": "other"})
        probe("leader", **member)
    member = join("stable", GroupInstanceId="static")
    server.call("SyncGroup", **member)
    for _, probe in each(server, "Heartbeat"):
        for case, fields in {"member": {}, "stale": {"GenerationId": 9}, "stranger": {"MemberId": "x"}, "missing": {"GroupId": "missing"}}.items():
            probe(case, **member | fields)
        probe("fenced", **member | {"MemberId": "x", "GroupInstanceId": "static"})
    for version, probe in each(server, "LeaveGroup"):
        leaving = join(f"leave-{version}")
        for case in "member", "again":
            probe(case, Members=[leaving], **leaving)
    for version, probe in each(server, "OffsetCommit"):
        probe("alone", **commit("alone", version))
        probe("missing topic", **commit("alone", version, topics=[MISSING]))
        probe("member", **commit("stable", version, MemberId=member["MemberId"], GenerationIdOrMemberEpoch=member["GenerationId"]))
        probe("stranger", **commit("stable", version))
    for version, probe in each(server, "OffsetFetch"):
        probe("named", **offsets("alone", [read]))
        probe("missing topic", **offsets("alone", [MISSING]))
        probe("missing group", **offsets("missing", [read]))
        if version >= 2:
            probe("all", **offsets("alone", None))
    for _, probe in each(server, "DescribeGroups"):
        probe("four", Groups=["stable", "alone", "leave-0", "missing"])
        probe("operations", Groups=["alone"], IncludeAuthorizedOperations=True)
    for _, probe in each(server, "ListGroups"):
        probe("all")
        probe("stable", StatesFilter=["stable"], TypesFilter=["classic"])
    for _, probe in each(server, "OffsetDelete"):
        for group in "alone", "stable", "missing":
            probe(group, **commit(group, 0, topics=[read, MISSING]))
            server.probe(f"after deletion in {group}", "OffsetFetch", **offsets(group, [read]))
    for version, probe in each(server, "DeleteGroups"):
        server.call("OffsetCommit", **commit(f"deleted-{version}", 1))
        probe("three", GroupsNames=[f"deleted-{version}", "stable", "missing"])

    for size in 0, 4096, 4097:
        server.probe(f"metadata of {size}", "OffsetCommit", **commit("limits", 1, "m" * size))
    for case, name in {"of 249": "g" * 249, "of 250": "g" * 250, "empty": "", "odd": "a/b:c ü*"}.items():
        server.probe(f"group id {case}", "OffsetCommit", **commit(name, 1))
    for time in 999, 5999, 6000, 1_800_000, 1_800_001:
        join(f"session-{time}", SessionTimeoutMs=time)
    join("metadata-500000", ProtocolType="connect", Protocols=[{"Name": "range", "Metadata": bytes(500_000)}])


def run(server):
    for cases in cluster, records, topics, groups:
        cases(server)
