"""The network between the gateways of a site: TCP relays that can stall, which need no root.

Each gateway advertises a relay as its peer address. The relay finds the calling gateway in /proc,
so it knows both ends of each connection. A cut closes nothing: bytes wait until the link is back,
as they do when a cable is pulled.
"""

import contextlib
import os
import select
import socket
import struct
import threading
from collections import Counter
from pathlib import Path

NETLINK_SOCK_DIAG, SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST = 4, 20, 1


class Network:
    def __init__(self, gateways, addresses):
        self._gateways = gateways
        # The (sender, receiver) pairs between which nothing passes.
        self._cuts = set()
        self._address_changes = Counter()
        self._changed = threading.Condition()
        for gateway in gateways:
            gateway.relay = addresses.take()
            _start(self._accept, socket.create_server(gateway.relay), gateway)

    def cut(self, directions):
        """Stalls exactly these (sender, receiver) pairs."""
        with self._changed:
            self._cuts = set(directions)
            self._changed.notify_all()

    def heal(self):
        self.cut([])

    def change_address(self, gateway):
        """Silences the gateway's connections for good. New ones work at once."""
        with self._changed:
            self._address_changes[gateway] += 1

    def _accept(self, listener, callee):
        while True:
            _start(self._connect, listener.accept()[0], callee)

    def _connect(self, near, callee):
        with near, contextlib.suppress(OSError):
            if not (caller := self._find_caller(near)):
                return
            link = caller, callee
            # A handshake needs both directions, and a caller that gives up has sent nothing.
            with self._changed:
                self._changed.wait_for(lambda: self._cuts.isdisjoint(both_ways(*link)))
                era = self._era(link)
            if _has_hung_up(near):
                return
            with socket.create_connection(callee.peer) as far:
                for end in near, far:
                    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                responses = _start(self._forward, far, near, link[::-1], era)
                self._forward(near, far, link, era)
                responses.join()

    def _forward(self, source, sink, direction, era):
        while True:
            try:
                data = source.recv(1 << 16)
            except OSError:
                data = b""
            with self._changed:
                self._changed.wait_for(lambda: direction not in self._cuts)
                is_silent = self._era(direction) != era
            with contextlib.suppress(OSError):
                if data and not is_silent:
                    sink.sendall(data)
                elif not is_silent:
                    sink.shutdown(socket.SHUT_RDWR)
            if not data:
                return

    def _era(self, link):
        return sum(self._address_changes[gateway] for gateway in link)

    def _find_caller(self, near):
        """Returns the gateway that has the other end of a connection, or None if it is closed."""
        name = f"socket:[{_inode_of(near.getpeername(), near.getsockname())}]"
        return next((g for g in self._gateways if name in _open_files(g)), None)


def both_ways(one, other):
    return [(one, other), (other, one)]


def _open_files(gateway):
    process, names = gateway.process, set()
    with contextlib.suppress(OSError):
        for path in Path(f"/proc/{process.pid}/fd").iterdir() if process else []:
            with contextlib.suppress(OSError):
                names.add(os.readlink(path))
    return names


def _inode_of(local, remote):
    """Looks a TCP socket up as sock_diag(7) describes. /proc/net/tcp takes too long to read."""
    ends = struct.pack(">HH16s16s", local[1], remote[1], *(socket.inet_aton(end[0]) for end in (local, remote)))
    request = struct.pack("BBxxi", socket.AF_INET, socket.IPPROTO_TCP, -1) + ends + struct.pack("Iii", 0, -1, -1)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, NETLINK_SOCK_DIAG) as kernel:
        kernel.send(struct.pack("IHH8x", 16 + len(request), SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST) + request)
        response = kernel.recv(4096)
    if struct.unpack_from("H", response, 4)[0] != SOCK_DIAG_BY_FAMILY:
        return None
    return struct.unpack_from("I", response, 84)[0]


def _has_hung_up(end):
    poll = select.poll()
    poll.register(end, select.POLLRDHUP)
    return bool(poll.poll(0))


def _start(function, *arguments):
    thread = threading.Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread
