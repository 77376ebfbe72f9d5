#!/usr/bin/env python3
"""Measures the cost of single-record transactions, one at a time and 50 at a time.

    transactions.py BOOTSTRAP PID [HTTP]

HTTP is a gateway's HTTP address, which is used to count flushes. The topic "figures" must exist and have one
partition. Needs confluent-kafka, and prints JSON.
"""
import json
import sys
import threading
import time
import urllib.request

from confluent_kafka import Producer

bootstrap, pid = sys.argv[1:3]
http = sys.argv[3] if len(sys.argv) > 3 else None


def flushes():
    if http is None:
        return 0
    text = urllib.request.urlopen(f"http://{http}/metrics").read().decode()
    return next(float(line.split()[-1]) for line in text.splitlines() if line.startswith("weir_flash_flushes_total"))


def cpu_seconds():
    with open(f"/proc/{pid}/stat") as stat:
        fields = stat.read().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / 100


def transact(name, count, ready, took):
    producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": name, "linger.ms": 0})
    producer.init_transactions(30)
    ready.wait()
    for number in range(count):
        producer.begin_transaction()
        producer.produce("figures", str(number))
        producer.flush()
        began = time.time()
        producer.commit_transaction(30)
        took.append(time.time() - began)


rows = {}
for producers, count in ((1, 200), (50, 20)):
    ready, took = threading.Barrier(producers + 1), []
    each = [threading.Thread(target=transact, args=(f"{producers}-{at}", count, ready, took)) for at in range(producers)]
    for one in each:
        one.start()
    ready.wait()
    before, cpu, began = flushes(), cpu_seconds(), time.time()
    for one in each:
        one.join()
    took.sort()
    total = len(took)
    rows[f"{producers} at a time"] = {
        "transactions/s": total / (time.time() - began), "CPU ms each": (cpu_seconds() - cpu) / total * 1000,
        "commit p50 ms": took[total // 2] * 1000, "commit p99 ms": took[total * 99 // 100] * 1000,
    } | ({"flushes each": (flushes() - before) / total} if http else {})
print(json.dumps(rows))
