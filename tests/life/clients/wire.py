"""A small synchronous Kafka client on kafka-python's codecs.

It reads logs cheaply for the checkers, and speaks what librdkafka does not (KIP-890).
"""

import socket
import struct
from dataclasses import dataclass

from kafka import errors
from kafka.protocol import admin, consumer, metadata, producer, sasl
from kafka.record.memory_records import MemoryRecords

from .. import waiting
from ..waiting import Broken, NotYet, eventually

# Errors that go away when leaders and coordinators have settled.
RETRIABLE = {3, 5, 6, 7, 8, 9, 13, 14, 15, 16, 19, 20, 41, 51, 56, 72, 74, 75, 78, 88, 100, 103}
OFFSET_OUT_OF_RANGE = 1
UNKNOWN_TOPIC_OR_PARTITION = 3
GROUP, TRANSACTION = 0, 1
EARLIEST = -2


class Rejected(Broken):
    """A final error from a gateway. It fails the life unless the action expects it."""

    def __init__(self, what, code=None):
        name = "" if code is None else f" with {errors.for_code(code).__name__} ({code})"
        super().__init__(f"{what} was rejected{name}")
        self.code = code


def raise_for(code, what):
    if code in RETRIABLE:
        raise NotYet(f"{what} still gets {errors.for_code(code).__name__}")
    if code:
        raise Rejected(what, code)


class Connection:
    def __init__(self, address, login=None, timeout=None):
        self._socket = socket.create_connection(address, timeout or waiting.patience)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if login:
            self.call("SaslHandshake", 1, mechanism="PLAIN")
            token = "\0".join(["", *login]).encode()
            raise_for(self.call("SaslAuthenticate", 1, auth_bytes=token).error_code, "the login")

    def call(self, api, version, **fields):
        """Sends a request, whose nested structures are dicts, and returns the response."""
        modules = admin, consumer, metadata, producer, sasl
        module = next(module for module in modules if hasattr(module, f"{api}Request"))
        kind = getattr(module, f"{api}Request")
        request = kind[version](**_structures(kind.fields, fields))
        request.with_header(correlation_id=1, client_id="life")
        self._socket.sendall(request.encode(header=True, framed=True))
        size = self._receive(4)
        frame = size + self._receive(struct.unpack(">i", size)[0])
        response = getattr(module, f"{api}Response")
        return response.decode(frame, version=version, header=True, framed=True)

    def close(self):
        self._socket.close()

    def _receive(self, count):
        data = b""
        while len(data) < count:
            if not (more := self._socket.recv(count - len(data))):
                raise ConnectionError("the broker closed the connection")
            data += more
        return data


def _structures(schema, fields):
    def convert(field, value):
        if value is None or not field.is_struct_array():
            return value
        return [field.data_class(**_structures(field.fields, item)) for item in value]

    return {name: convert(schema[name], value) for name, value in fields.items()}


@dataclass
class Stored:
    offset: int
    key: bytes | None
    value: bytes | None
    headers: list
    leader_epoch: int
    # Whether a `read_committed` consumer receives it.
    committed: bool
    timestamp_ms: int


@dataclass
class Contents:
    start: int
    end: int
    records: list


class Cluster:
    """Sends requests to leaders and coordinators, and retries while errors are retriable.

    `brokers()` lists the addresses that are up, and `login()` gives (user, password) or None.
    With `direct`, every request goes to the first broker, whatever address it advertises.
    """

    def __init__(self, brokers, login=lambda: None, direct=False):
        self._brokers = brokers
        self._login = login
        self._direct = direct
        self._connections = {}
        self._routes = {}
        self._turn = 0

    def call(self, target, api, version, part=lambda response: response, **fields):
        """Returns `part(response)`, the structure that holds the error code.

        `target` is (topic, partition), (GROUP, id), (TRANSACTION, id), or None for any broker.
        """

        def attempt():
            address = self._routes.pop(target, None) or self._find(target)
            result = part(self.call_at(address, api, version, **fields))
            raise_for(result.error_code, f"{api} for {target or 'the cluster'}")
            self._routes[target] = address
            return result

        return eventually(attempt, "Bounded")

    def call_at(self, address, api, version, **fields):
        if address not in self._brokers():
            raise NotYet(f"{api} is directed to {address}, which is down")
        key = address, self._login()
        try:
            connection = self._connections.pop(key, None) or Connection(*key)
            response = connection.call(api, version, **fields)
        except OSError as error:
            raise NotYet(f"{api} to {address}: {error!r}") from None
        self._connections[key] = connection
        return response

    def metadata(self, topics, address=None):
        """Returns the metadata of the named topics, or of all topics for None."""
        topics = topics and [{"name": name} for name in topics]
        address = address or self._find(None)
        return self.call_at(address, "Metadata", 10, topics=topics, allow_auto_topic_creation=False)

    def read(self, topic, partition, offset=None):
        """Reads a partition from an offset, or from its start, to the high watermark."""
        try:
            position = self.start_offset(topic, partition) if offset is None else offset
            records = []
            for isolation in 1, 0:
                while True:
                    fetch = fetch_fields(topic, partition, position, isolation)
                    data = self.call((topic, partition), "Fetch", 11, fetched_partition, **fetch)
                    before, position = position, _decode(data, position, isolation, records)
                    if position >= data.high_watermark:
                        return Contents(data.log_start_offset, data.high_watermark, records)
                    if position == before:
                        break
            return Contents(data.log_start_offset, data.high_watermark, records)
        except Rejected as rejected:
            if rejected.code == OFFSET_OUT_OF_RANGE and offset is None:
                raise NotYet(f"the start of {topic}-{partition} is out of range") from None
            raise

    def read_batch(self, topic, partition, offset):
        """Returns the records of one batch, from an offset on."""
        fetch, records = fetch_fields(topic, partition, offset, 0, bytes_max=1), []
        try:
            data = self.call((topic, partition), "Fetch", 11, fetched_partition, **fetch)
        except Rejected as rejected:
            if rejected.code == OFFSET_OUT_OF_RANGE:
                raise NotYet(f"offset {offset} of {topic}-{partition} is out of range") from None
            raise
        _decode(data, offset, 0, records)
        return records

    def start_offset(self, topic, partition):
        wanted = {"partition_index": partition, "current_leader_epoch": -1, "timestamp": EARLIEST}
        topics = [{"name": topic, "partitions": [wanted]}]
        target = topic, partition
        return self.call(
            target, "ListOffsets", 5, first_partition, replica_id=-1, topics=topics
        ).offset

    def committed_offsets(self, group):
        response = self.call((GROUP, group), "OffsetFetch", 7, group_id=group, topics=None)
        return {
            (group, topic.name, partition.partition_index): partition.committed_offset
            for topic in response.topics
            for partition in topic.partitions
            if partition.committed_offset >= 0
        }

    def commit_offset(self, group, topic, partition, offset):
        """Commits for a group without members, as `kafka-consumer-groups` does."""
        partitions = [{"partition_index": partition, "committed_offset": offset}]
        fields = {"group_id": group, "topics": [{"name": topic, "partitions": partitions}]}
        self.call((GROUP, group), "OffsetCommit", 7, first_partition, **fields)

    def _find(self, target):
        brokers = self._brokers()
        if not brokers:
            raise NotYet("no broker is up")
        self._turn += 1
        address = brokers[self._turn % len(brokers)]
        if target is None or self._direct:
            return address
        if target[0] in (GROUP, TRANSACTION):
            found = self.call_at(address, "FindCoordinator", 3, key_type=target[0], key=target[1])
            raise_for(found.error_code, f"FindCoordinator for {target[1]}")
            return found.host, found.port
        found = self.metadata([target[0]], address)
        raise_for(found.topics[0].error_code, f"Metadata for {target[0]}")
        leaders = {p.partition_index: p.leader_id for p in found.topics[0].partitions}
        for broker in found.brokers:
            if broker.node_id == leaders.get(target[1]):
                return broker.host, broker.port
        raise NotYet(f"{target} has no leader")


def first_partition(response):
    return response.topics[0].partitions[0]


def fetched_partition(response):
    return response.responses[0].partitions[0]


def fetch_fields(topic, partition, offset, isolation, bytes_max=1 << 20):
    wanted = {"partition": partition, "fetch_offset": offset, "partition_max_bytes": bytes_max}
    return {
        "replica_id": -1,
        "isolation_level": isolation,
        "topics": [{"topic": topic, "partitions": [wanted]}],
    }


def _decode(data, position, read_committed, records):
    """Appends the records of a fetch response, and returns the next offset to fetch.

    Aborted transactions are recognised as in Java's `CompletedFetch`.
    """
    upcoming = sorted((t.first_offset, t.producer_id) for t in data.aborted_transactions or [])
    aborting = set()
    batches = MemoryRecords(bytes(data.records or b""))
    while (batch := batches.next_batch()) is not None:
        while upcoming and upcoming[0][0] <= batch.last_offset:
            aborting.add(upcoming.pop(0)[1])
        if batch.is_control_batch:
            if any(marker.abort for marker in batch):
                aborting.discard(batch.producer_id)
        else:
            aborted = batch.is_transactional and batch.producer_id in aborting
            committed = bool(read_committed) and not aborted
            epoch = batch.leader_epoch
            records += [
                Stored(r.offset, r.key, r.value, r.headers, epoch, committed, r.timestamp)
                for r in batch
                if r.offset >= position
            ]
        position = max(position, batch.next_offset)
    return position
