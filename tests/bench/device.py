"""Counts the writes, flushes and bytes that reach the device, using ext4 on a dedicated loop device."""
import mmap
import os
import pathlib
import subprocess
import tempfile
import time

PARTITIONS, RECORD, COMMITS = 100, 1024, 200


def disk_counters(path):
    """Flushes and bytes written so far to the whole disk that this is on; `None` where the kernel does not count."""
    device = os.stat(path).st_dev
    folder = pathlib.Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").resolve()
    disk = folder.parent if (folder / "partition").exists() else folder
    try:
        stat = (disk / "stat").read_text().split()
        return int(stat[15]) or None, int(stat[6]) * 512
    except (OSError, IndexError):
        return None, None


def disk_alone(folder: pathlib.Path, kib: int) -> dict[str, float]:
    """Writes 1 GiB without a broker, first to new blocks and then over them. Each direct write is flushed."""
    path, block, writes, row = folder / "alone", mmap.mmap(-1, kib << 10), (1 << 20) // kib, {}
    block.write(os.urandom(len(block)))
    file = os.open(path, os.O_CREAT | os.O_WRONLY | os.O_DIRECT)
    try:
        os.posix_fallocate(file, 0, writes * len(block))
        for figure in ("new blocks, MB/s", "written before, MB/s"):
            begin = time.perf_counter()
            for number in range(writes):
                os.pwrite(file, block, number * len(block))
                os.fdatasync(file)
            row[figure] = writes * len(block) / (time.perf_counter() - begin) / 1e6
        return row
    finally:
        os.close(file)
        path.unlink()


def forget(path):
    """Empties the page cache of a file."""
    with open(path, "rb") as file:
        os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def sh(*command):
    return subprocess.run([str(c) for c in command], check=True, capture_output=True, text=True).stdout.strip()


class Loop:
    """A mounted ext4 on a loop device; `counters` are (writes, bytes, flushes) since the start."""

    def __init__(self, folder, mib=1024):
        self.image = pathlib.Path(tempfile.mkdtemp(dir=folder)) / "disk"
        with open(self.image, "wb") as f:
            f.truncate(mib << 20)
        self.device = sh("losetup", "--find", "--show", self.image)
        sh("mkfs.ext4", "-q", "-F", "-E", "lazy_itable_init=0,lazy_journal_init=0", self.device)
        self.mount = self.image.parent / "mnt"
        self.mount.mkdir()
        sh("mount", "-o", "noatime", self.device, self.mount)

    def counters(self):
        stat = open(f"/sys/block/{pathlib.Path(self.device).name}/stat").read().split()
        return int(stat[4]), int(stat[6]) * 512, int(stat[15])

    def bytes_read(self):
        stat = open(f"/sys/block/{pathlib.Path(self.device).name}/stat").read().split()
        return int(stat[2]) * 512

    def forget(self):
        """Empties the page cache of this file system, which nobody uses at this moment."""
        self.unmount()
        sh("mount", "-o", "noatime", self.device, self.mount)

    def unmount(self):
        """A process that has just ended may keep its files for a moment."""
        for _ in range(100):
            try:
                return sh("umount", self.mount)
            except subprocess.CalledProcessError:
                time.sleep(0.1)
        raise RuntimeError(f"{self.mount} stays busy")

    def close(self):
        self.unmount()
        sh("losetup", "-d", self.device)
        self.image.unlink()
        self.mount.rmdir()
        self.image.parent.rmdir()


def row(before, after, commits, payload):
    writes, size, flushes = (b - a for a, b in zip(before, after))
    return {"writes": writes / commits, "flushes": flushes / commits, "amplification": size / payload}


def file_commits(folder):
    loop = Loop(folder)
    try:
        files = [os.open(loop.mount / f"{n}.log", os.O_CREAT | os.O_WRONLY) for n in range(PARTITIONS)]
        os.sync()
        block, before = os.urandom(RECORD), loop.counters()
        for _ in range(COMMITS):
            for f in files:
                os.write(f, block)
                os.fdatasync(f)
        after = loop.counters()
        for f in files:
            os.close(f)
        return row(before, after, COMMITS, COMMITS * PARTITIONS * RECORD)
    finally:
        loop.close()


def weir_commits(folder):
    """Each commit is one Produce request with a 1 KiB record for each of 100 partitions."""
    import produce
    from brokers import Weir
    loop = Loop(folder)
    try:
        broker = Weir(loop.mount / "broker", bytes_max="64MiB")
        try:
            client = produce.Client(broker.kafka, "bench", PARTITIONS, RECORD)
            for _ in range(1000):  # once around, so that every slot was zeroed
                client.commit_random()
            time.sleep(1)
            before, sent = loop.counters(), 0
            for _ in range(COMMITS // 10):
                sent += client.commit_random()
            after = loop.counters()
            return row(before, after, COMMITS // 10, sent)
        finally:
            broker.stop()
    finally:
        loop.close()
