"""The messages of the API, by area: `pb.kv.PutRequest`. Their gRPC stubs are in `quorate.generated`."""

from .generated import auth_pb2 as auth
from .generated import cluster_pb2 as cluster
from .generated import config_pb2 as config
from .generated import discovery_pb2 as discovery
from .generated import election_pb2 as election
from .generated import event_pb2 as event
from .generated import group_pb2 as group
from .generated import kv_pb2 as kv
from .generated import lab_pb2 as lab
from .generated import lock_pb2 as lock
from .generated import saga_pb2 as saga
from .generated import session_pb2 as session
from .generated import shard_pb2 as shard
from .generated import sql_pb2 as sql
from .generated import transaction_pb2 as transaction

__all__ = [
    "auth",
    "cluster",
    "config",
    "discovery",
    "election",
    "event",
    "group",
    "kv",
    "lab",
    "lock",
    "saga",
    "session",
    "shard",
    "sql",
    "transaction",
]
