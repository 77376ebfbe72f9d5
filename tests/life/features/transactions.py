"""Transactions of both protocols commit, abort, time out, and are fenced."""

from ..clients.producers import WireProducer
from ..clients.wire import TRANSACTION, Rejected
from ..model import JOURNAL
from ..registry import Event, action, feature, hook
from ..waiting import Broken, wait_until
from .producers import KINDS, pick_partition, write

feature("transactions", 0.7)

IDS = ["app-1", "app-2", "app-3"]
SHORT_TIMEOUT_MS = 1000
OUT_OF_ORDER_SEQUENCE_NUMBER = 45


@hook(Event.CONFIGURE)
def prepare_transactions(life):
    life.transactional = {}
    # The records that the end of a transaction has made readable, with the newest serial number then.
    life.released = {}


@hook(Event.SET_UP, needs="transactions")
def raise_the_cluster_level(life):
    """The first transactional producer needs all gateways, so it must precede any outage."""
    WireProducer(life, "first")


@action(8, needs="transactions", during_outage=True)
def write_in_transaction(life):
    producer = some_producer(life)
    begin(life, producer)
    try:
        for _ in range(life.random.choice([1, 1, 3])):
            write(life, producer)
    except Rejected as rejected:
        if rejected.code != OUT_OF_ORDER_SEQUENCE_NUMBER or not may_be_forgotten(life, producer):
            raise
        life.note(f"{rejected}, so {producer} aborts")
        producer.end(commit=False)
        settle(life, producer.transaction, commit=False)
        producer.transaction = None
        return None
    return producer


def may_be_forgotten(life, producer):
    """A replica that was away while a transaction's records were deleted does not know of them.

    Once it leads, it expects sequence 0 from a KIP-890 producer, as Kafka does in
    `ProducerAppendInfo.checkSequence`.
    """
    deleted = {record.transaction for record in life.ledger.deleted}
    return "site" in life.features and producer.transaction in deleted


@action(6, needs="transactions", during_outage=True)
def whole_transaction(life):
    end_transaction(life, write_in_transaction(life))


@action(2, needs="transactions", during_outage=True)
def send_offset(life):
    producer = some_producer(life)
    if not producer.can_send_offsets():
        return
    topic, partition = pick_partition(life, producer)
    group, offset = f"group-of-{producer.transactional_id}", life.random.randrange(1000)
    life.note(f"{producer} sends offset {offset} for {topic.name}-{partition.number}")
    begin(life, producer)
    producer.send_offset(group, topic, partition.number, offset)
    life.history.pending_offsets[producer.transaction][group, topic.name, partition.number] = offset
    life.groups.add(group)


@action(5, needs="transactions", during_outage=True)
def end_transaction(life, producer=None):
    producer = producer or busy_producer(life)
    if producer:
        commit = life.chance(0.65)
        life.note(f"{producer} {'commits' if commit else 'aborts'}")
        producer.end(commit)
        settle(life, producer.transaction, commit)
        producer.transaction = None


@action(1.5, needs="transactions", during_outage=True)
def fence(life):
    if old := busy_producer(life):
        life.note(f"a new instance fences {old}")
        kind = life.random.choice(KINDS)
        life.transactional[old.transactional_id] = kind(life, old.transactional_id)
        settle(life, old.transaction, commit=False)
        assert_cannot_commit(life, old, "was fenced")


@action(0.7, needs="transactions")
def time_out(life):
    """The coordinator aborts a transaction; as in Kafka, its producer may then continue."""
    producer = WireProducer(life, f"slow-{life.ledger.next_number()}", SHORT_TIMEOUT_MS)
    topic = life.history.topics[JOURNAL]
    partition = life.random.choice(topic.partitions)
    begin(life, producer)
    try:
        write(life, producer, (topic, partition))
    except Rejected:
        # On a busy machine the transaction may time out before its first write is through.
        return settle(life, producer.transaction, commit=False)
    life.note(f"{producer} hangs")

    def is_aborted():
        ids = [producer.transactional_id]
        state = life.kafka.call(
            (TRANSACTION, ids[0]),
            "DescribeTransactions",
            0,
            lambda response: response.transaction_states[0],
            transactional_ids=ids,
        )
        return state.transaction_state == "CompleteAbort"

    wait_until(is_aborted, f"the transaction of {producer} does not time out", "Bounded")
    settle(life, producer.transaction, commit=False)
    sequel = life.random.choice(["commits", "aborts", "initializes"])
    life.note(f"{producer} wakes up and {sequel}")
    if sequel == "commits":
        return assert_cannot_commit(life, producer, "timed out")
    if sequel == "aborts":
        producer.end(commit=False)
    producer.initialize()
    producer.transaction = None
    begin(life, producer)
    write(life, producer)
    end_transaction(life, producer)


@hook(Event.RESTORED, needs="transactions")
def restore_aborts_and_fences(life):
    for number in list(life.history.pending_offsets):
        settle(life, number, commit=False)
    survivors, life.transactional = life.transactional, {}
    for producer in survivors.values():
        if life.chance(0.7):
            assert_cannot_commit(life, producer, "predates a restore")


@hook(Event.WIND_DOWN, needs="transactions")
def end_all_transactions(life):
    while busy_producer(life):
        end_transaction(life)


def some_producer(life):
    name = life.random.choice(IDS)
    if name not in life.transactional:
        life.transactional[name] = life.random.choice(KINDS)(life, name)
    return life.transactional[name]


def busy_producer(life):
    busy = [producer for _, producer in sorted(life.transactional.items()) if producer.transaction]
    return life.random.choice(busy) if busy else None


def begin(life, producer):
    if not producer.transaction:
        producer.transaction = life.ledger.next_number()
        life.history.transactions[producer.transaction] = "open"
        life.history.pending_offsets[producer.transaction] = {}


def settle(life, number, commit):
    def readable():
        partitions = life.history.partitions()
        return {record for _, it in partitions for _, record in life.history.readable(it)}

    before = readable()
    life.history.transactions[number] = "committed" if commit else "aborted"
    life.released |= dict.fromkeys(readable() - before, max(life.ledger.records, default=0))
    offsets = life.history.pending_offsets.pop(number)
    if commit:
        life.history.offsets.update(offsets)
        life.ledger.committed_transactions.add(number)


def assert_cannot_commit(life, producer, reason):
    """Whatever the producer still writes must never be read as committed."""
    life.note(f"{producer}, which {reason}, tries to commit")
    must_write = producer.transaction is None
    producer.transaction = producer.transaction or life.ledger.next_number()
    try:
        if must_write or life.chance(0.5):
            write(life, producer)
        producer.end(commit=True)
    except Rejected:
        return
    raise Broken(f"{producer} {reason}, but its commit succeeded", "CommittedStays")
