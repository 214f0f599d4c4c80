#!/usr/bin/env python3
"""Counts how often each of three members copies a large value, by call site, and how many bytes it writes to disk per byte of the values.

A debug build makes the same copies as a release build, and names their callers better. The kernel's copies are not counted.
"""

import argparse
import bisect
import os
import re
import subprocess
import sys
import tempfile
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parent / "testkit"))

from testkit import Member, etcdctl  # noqa: E402

# These copy on behalf of their callers.
HELPERS = re.compile(r"<?(&|T |core::|alloc::|std::|bytes::|_?mi_|mimalloc|__rust)|.*Wire>::put")


def read_symbols(program: str) -> list[tuple[int, str]]:
    lines = subprocess.check_output(["nm", "--demangle", "--defined-only", "--numeric-sort", program], text=True).splitlines()
    return [(int(address, 16), name) for address, _, name in (line.split(" ", 2) for line in lines)]


def copied_bytes_by_site(log: str, symbols: list[tuple[int, str]]) -> Counter[str]:
    sites: Counter[str] = Counter()
    for line, count in Counter(log.splitlines()).items():
        length, *offsets = line.split()
        callers = [symbols[bisect.bisect(symbols, (int(offset, 16), "")) - 1][1] for offset in offsets]
        site = " < ".join([caller for caller in callers if not HELPERS.match(caller)][:3])
        is_growth = any("realloc" in caller for caller in callers)
        sites[f"growth in {site}" if is_growth else site] += count * int(length)
    return sites


def written_bytes(member: Member) -> int:
    assert member.process
    return int(Path(f"/proc/{member.process.pid}/io").read_text().partition("\nwrite_bytes:")[2].split()[0])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("concur", type=os.path.abspath, help="the concur program, with its symbols")
    parser.add_argument("--value-bytes", type=int, default=100_000)
    parser.add_argument("--puts", type=int, default=1500, help="the number of measured puts, after as many that fill the log's segments")
    options = parser.parse_args()
    symbols, total_bytes = read_symbols(options.concur), options.puts * options.value_bytes

    with tempfile.TemporaryDirectory(prefix="concur-copies-") as directory, ExitStack() as cleanup:
        subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", f"{directory}/copies.so", HERE / "copies.c"], check=True)
        members = [Member(name, f"{directory}/{name}") for name in ("n1", "n2", "n3")]
        for member in members:
            member.start(["env", f"LD_PRELOAD={directory}/copies.so", f"COPY_LOG={member.data_dir}.copies", options.concur, "serve"], members)
            cleanup.callback(member.stop)
        for member in members:
            member.wait_until_serving()
        members.sort(key=lambda member: ", true, " not in (etcdctl(member.client, "endpoint", "status") or ""))

        load = f"bench --endpoints {members[0].client} --warm-up 0s --keys 1000000 -c 8 -n {options.puts} --value-bytes {options.value_bytes}"
        for _ in "warm-up", "measurement":
            written_before = [written_bytes(member) for member in members]
            for member in members:
                os.truncate(f"{member.data_dir}.copies", 0)
            subprocess.run([options.concur, *load.split()], check=True, capture_output=True)

        for role, member, before in zip(("leader", "follower"), members, written_before, strict=False):
            sites = copied_bytes_by_site(Path(f"{member.data_dir}.copies").read_text(), symbols)
            print(f"{role}: {sites.total() / total_bytes:.1f} copies, {(written_bytes(member) - before) / total_bytes:.2f} bytes written per byte")
            for site, copied_bytes in sites.most_common():
                if copied_bytes > total_bytes / 50:
                    print(f"{copied_bytes / total_bytes:6.2f} {site}")


if __name__ == "__main__":
    main()
