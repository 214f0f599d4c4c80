#!/usr/bin/env python3
"""Three members lose power at once while clients write, again and again: everything acknowledged is there afterwards.

usage: power_loss.py CONCUR [ROUNDS]     (as root, with loop devices and mkfs.ext4)

Each member's disk is a loop device on a file of a fourth, whose page cache plays the disks' write caches. Shutting that file system down drops
what no flush has reached. The log syncs by fdatasync, then by O_DSYNC. Last, the disks ignore flushes, and something has to be lost.
"""
import base64
import contextlib
import fcntl
import http.client
import itertools
import json
import os
import random
import signal
import struct
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/testkit"))
import testkit

program, rounds = os.path.realpath(sys.argv[1]), int(sys.argv[2]) if len(sys.argv) > 2 else 5
names, rng = ["n1", "n2", "n3"], random.Random(1)
EXT4_IOC_SHUTDOWN, WITHOUT_FLUSH = 0x8004587D, 2


class Lost(Exception):
    pass


def run(*words):
    return subprocess.run(words, check=True, stdout=subprocess.PIPE).stdout


@contextlib.contextmanager
def mounted(place, size, options):
    if not os.path.exists(place):
        run("mkfs.ext4", "-q", "-b", "4096", f"{place}.img", size)
        os.mkdir(place)
        run("sync", "-f", place)
    run("mount", "-o", f"loop,{options}", f"{place}.img", place)
    try:
        yield
    finally:
        # A loop device lets go of its file a moment after it was unmounted.
        testkit.wait_for(f"the end of {place}", lambda: subprocess.run(["umount", place], capture_output=True).returncode == 0)


def cut_power(place):
    descriptor = os.open(place, os.O_RDONLY)
    assert os.fstat(descriptor).st_dev != os.stat(os.path.dirname(place)).st_dev, "only this script's own file system is shut down"
    fcntl.ioctl(descriptor, EXT4_IOC_SHUTDOWN, struct.pack("I", WITHOUT_FLUSH))
    os.close(descriptor)


def encoded(text):
    return base64.b64encode(text.encode()).decode()


def call(address, what, **fields):
    """The answer of the JSON gateway; None if there is none."""
    with contextlib.suppress(OSError, http.client.HTTPException), contextlib.closing(http.client.HTTPConnection(address, timeout=10)) as to:
        to.request("POST", f"/v3/kv/{what}", json.dumps(fields))
        answer = to.getresponse()
        return json.load(answer) if answer.status == 200 else None


def write(address, prefix, acknowledged, stop):
    for number in itertools.takewhile(lambda _: not stop.is_set(), itertools.count()):
        key, value = encoded(f"{prefix}/{number}"), encoded(f"{prefix}/{number}" * (number * 37 % 700 + 1))
        if call(address, "put", key=key, value=value):
            acknowledged[key] = value


def verify(members, address, acknowledged):
    def everything():
        if not all(member.is_running() for member in members):
            raise Lost("a member does not start:\n" + "".join(member.log_tail() for member in members if not member.is_running()))
        return call(address, "range", key=encoded("\0"), range_end=encoded("\0"))

    held = {kv["key"]: kv["value"] for kv in testkit.wait_for("a strong read", everything).get("kvs", [])}
    if lost := sum(held.get(key) != value for key, value in acknowledged.items()):
        raise Lost(f"{lost} of {len(acknowledged)} acknowledged writes are lost")


def lose_power(scratch, flags, flushes):
    """Returns how many writes were acknowledged."""
    caches, acknowledged = f"{scratch}/caches", {}
    members = [testkit.Member(name, f"{caches}/{name}/data", log=f"{scratch}/{name}.log") for name in names]
    addresses = [member.client for member in members]
    for number in range(rounds + 1):
        with contextlib.ExitStack() as at_the_end:
            at_the_end.enter_context(mounted(caches, "4G", "commit=600"))
            for name in names:
                at_the_end.enter_context(mounted(f"{caches}/{name}", "1G", "noinit_itable"))
            stop = threading.Event()
            for member in members:
                member.start([program, "serve", *flags], members)
                at_the_end.callback(member.stop, signal.SIGKILL)
            for address in addresses:
                verify(members, address, acknowledged)
            if number == rounds:
                return len(acknowledged)
            for name in [] if flushes else names:
                run("mount", "-o", "remount,barrier=0", f"{caches}/{name}")
            enough = len(acknowledged) + rng.randrange(100, 2500)
            for writer, address in enumerate(2 * addresses):
                thread = threading.Thread(target=write, args=(address, f"{number}/{writer}", acknowledged, stop))
                thread.start()
                at_the_end.callback(thread.join)
            at_the_end.callback(stop.set)
            testkit.wait_for("progress", lambda enough=enough: len(acknowledged) >= enough)
            for member in members:
                member.process.kill()
            cut_power(caches)


for what, flags, flushes in [("fdatasync", [], True), ("O_DSYNC", ["--log-dsync"], True), ("disks that ignore flushes", [], False)]:
    with tempfile.TemporaryDirectory() as scratch:
        try:
            kept, result = True, f"all {lose_power(scratch, flags, flushes)} acknowledged writes outlive {rounds} power losses"
        except Lost as lost:
            kept, result = False, lost
    print(f"{what}: {result}", flush=True)
    if kept != flushes:
        sys.exit("FAILED")
