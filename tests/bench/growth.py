"""Grows a gateway with a gigabyte of readings into a site of three, while devices publish."""
import concurrent.futures
import pathlib
import secrets
import threading
import time

from brokers import free_port
from cut import publish
from subscribing import Client
from three import NODES, WeirNode
from tools import franz, topic


def longest_pause(device: Client, done: threading.Event) -> float:
    """Publishes one reading at a time. A lost connection or an error ends the benchmark."""
    longest = 0.0
    while not done.wait(0.01):
        began = time.perf_counter()
        publish(device, 1)
        longest = max(longest, time.perf_counter() - began)
    return longest


def site_settings(folder: pathlib.Path) -> dict[int, list[str]]:
    """Returns the settings that make each gateway a member of one site."""
    folder.mkdir(parents=True, exist_ok=True)
    secret = folder / "secret"
    secret.touch(0o600)
    secret.write_text(secrets.token_hex(16))
    peers = {node: free_port() for node in NODES}
    voters = ", ".join(f'"{node}@127.0.0.1:{peer}"' for node, peer in peers.items())
    return {node: [f"node.id={node}", f"peer.listen=127.0.0.1:{peer}", f"cluster.voters=[{voters}]",
                   f"cluster.secret_file={secret}"] for node, peer in peers.items()}


def grow(folder: pathlib.Path, records: int = 1_000_000, size: int = 1024) -> dict[str, float]:
    site = site_settings(folder)
    first = WeirNode(folder / "1", [], 0)
    nodes, done = [first], threading.Event()
    try:
        first.wait_ready()
        topic(first, 1, "sensors")
        franz("produce", first, records, size, topic="sensors")
        first.command += [word for setting in site[1] for word in ("--set", setting)]
        first.restart(lambda: None)
        first.wait_ready()
        with concurrent.futures.ThreadPoolExecutor() as pool:
            pause = pool.submit(longest_pause, Client(first.mqtt, "sensor"), done)
            began = time.perf_counter()
            # A person starts one after the other, so the first copy has begun when the third gateway arrives.
            nodes.append(WeirNode(folder / "2", site[2], 0))
            time.sleep(5)
            nodes.append(WeirNode(folder / "3", site[3], 0))
            while not pause.done() and first.status()["redundancy"]["may_fail"] < 1:
                time.sleep(0.2)
            taken = time.perf_counter() - began
            time.sleep(2)
            done.set()
        return {"until redundant s": taken, "longest pause s": pause.result(),
                "MiB at most": max(node.rss_mib("VmHWM") for node in nodes)}
    finally:
        done.set()
        for node in nodes:
            node.stop()


ALL = {"site-grow": ("A gateway with 1 GiB grows into a site of three", ["longest pause s"], {"Weir": grow})}
