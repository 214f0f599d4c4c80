#!/usr/bin/env python3
"""Repeatedly cuts the power of three members at once while clients write, and checks that every acknowledged write survives.

usage: power_loss.py CONCUR [ROUNDS]     (as root, with loop devices and mkfs.ext4)

Each member's disk is a loop device backed by a file on a fourth file system, whose page cache emulates the disks' write caches. Shutting down
that file system drops all unflushed data. The test runs with fdatasync and then with O_DSYNC. A final control run, in which the disks ignore
flushes, must lose data.
"""
import contextlib
import fcntl
import itertools
import os
import random
import signal
import struct
import subprocess
import sys
import threading
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/testkit"))
import testkit
from cluster import Cluster
from testkit import encode

program, rounds = os.path.realpath(sys.argv[1]), int(sys.argv[2]) if len(sys.argv) > 2 else 5
names, rng = ["n1", "n2", "n3"], random.Random(1)
EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH = 0x8004587D, 2


class DataLoss(Exception):
    pass


def run(*args):
    return subprocess.run(args, check=True, stdout=subprocess.PIPE).stdout


@contextlib.contextmanager
def mounted(mount_point, size, options):
    if not os.path.exists(mount_point):
        run("mkfs.ext4", "-q", "-b", "4096", f"{mount_point}.img", size)
        os.mkdir(mount_point)
        run("sync", "-f", mount_point)
    run("mount", "-o", f"loop,{options}", f"{mount_point}.img", mount_point)
    try:
        yield
    finally:
        # A loop device releases its backing file shortly after it is unmounted.
        testkit.wait_for(f"{mount_point} to be unmounted", lambda: subprocess.run(["umount", mount_point], capture_output=True).returncode == 0)


def cut_power(mount_point):
    descriptor = os.open(mount_point, os.O_RDONLY)
    assert os.fstat(descriptor).st_dev != os.stat(os.path.dirname(mount_point)).st_dev, "only this script's own file system may be shut down"
    fcntl.ioctl(descriptor, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH))
    os.close(descriptor)


def write(cluster, name, prefix, acknowledged, stop):
    for number in itertools.takewhile(lambda _: not stop.is_set(), itertools.count()):
        key, value = encode(f"{prefix}/{number}"), encode(f"{prefix}/{number}" * (number * 37 % 700 + 1))
        if "code" not in cluster.post(name, "kv/put", {"key": key, "value": value}):
            acknowledged[key] = value


def verify(cluster, name, acknowledged):
    def read_all():
        members = cluster.nodes.values()
        if not all(member.is_running() for member in members):
            raise DataLoss("a member failed to start:\n" + "".join(member.log_tail() for member in members if not member.is_running()))
        reply = cluster.post(name, "kv/range", {"key": encode("\0"), "range_end": encode("\0")})
        return "code" not in reply and reply

    stored = {kv["key"]: kv["value"] for kv in testkit.wait_for("a strong read", read_all).get("kvs", [])}
    if lost := sum(stored.get(key) != value for key, value in acknowledged.items()):
        raise DataLoss(f"{lost} of {len(acknowledged)} acknowledged writes are lost")


def run_power_losses(cluster, honours_flushes):
    """Returns the number of acknowledged writes."""
    caches, acknowledged, members = f"{cluster.directory}/caches", {}, cluster.nodes.values()
    for member in members:
        member.data_dir = f"{caches}/{member.name}/data"
    for number in range(rounds + 1):
        with contextlib.ExitStack() as cleanup:
            cleanup.enter_context(mounted(caches, "4G", "commit=600"))
            for name in names:
                cleanup.enter_context(mounted(f"{caches}/{name}", "1G", "noinit_itable"))
            stop = threading.Event()
            for member in members:
                cluster.launch(member.name)
                cleanup.callback(member.stop, signal.SIGKILL)
            for name in names:
                verify(cluster, name, acknowledged)
            if number == rounds:
                return len(acknowledged)
            for name in [] if honours_flushes else names:
                run("mount", "-o", "remount,barrier=0", f"{caches}/{name}")
            target = len(acknowledged) + rng.randrange(100, 2500)
            for writer, name in enumerate(2 * names):
                thread = threading.Thread(target=write, args=(cluster, name, f"{number}/{writer}", acknowledged, stop))
                thread.start()
                cleanup.callback(thread.join)
            cleanup.callback(stop.set)
            testkit.wait_for("progress", lambda target=target: len(acknowledged) >= target)
            for member in members:
                member.process.kill()
            cut_power(caches)


# Another check's new mount namespace would keep a copy of a file system that has been shut down, so it could not be mounted again.
testkit.isolate_mounts()
for mode, flags, honours_flushes in [("fdatasync", [], True), ("O_DSYNC", ["--log-dsync"], True), ("disks that ignore flushes", [], False)]:
    with Cluster(program, flags=flags) as cluster:
        try:
            survived, result = True, f"all {run_power_losses(cluster, honours_flushes)} acknowledged writes survived {rounds} power losses"
        except DataLoss as lost:
            survived, result = False, lost
    print(f"{mode}: {result}", flush=True)
    if survived != honours_flushes:
        sys.exit("FAILED")
