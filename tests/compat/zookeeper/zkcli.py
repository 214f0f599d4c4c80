#!/usr/bin/env python3
"""Runs one zkCli script against Concur and against ZooKeeper, and compares the output.

    zkcli.py CONCUR TOOLS_DIR
"""

import os
import re
import subprocess
import sys

from ensemble import Ensemble

from testkit import Checks, free_port

SCRIPT = """
create /a data
create -s /a/item- one
create -e /a/ephemeral
create -c /container
create -t 600000 /ttl
create /a again
ls -R /a
get -s /a
set -v 0 /a other
set -v 0 /a stale
stat /a/item-0000000000
getAllChildrenNumber /a
getEphemerals /
sync /a
get -w /a
addWatch -m PERSISTENT_RECURSIVE /unused
removewatches /a -a
removewatches /a -a
setquota -n 10 /a
listquota /a
delquota /a
addauth digest user:password
create /private secret auth::crwda
getAcl /private
setAcl /private digest:other:AAAA:r
get /private
delete /a
deleteall /a
ls /
whoami
quit
"""
# Logs, dates, zxids and session ids differ between any two runs, and identities have no defined order.
VARIABLE_LINE = re.compile(r"SLF4J|Connecting to|WatchedEvent state:\w+ type:None|[cm]time =|[cmp]Zxid =|ephemeralOwner = 0x[1-9a-f]|WATCHER::|^ip: |^$")


def run_zkcli(tools: str, ensemble: Ensemble, script: str) -> str:
    command = ["java", "-cp", f"{tools}/server/*", "org.apache.zookeeper.ZooKeeperMain", "-waitforconnection", "-server", ensemble[0].address]
    return subprocess.run(command, input=script, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=180).stdout


def run_script(concur: str, tools: str) -> list[str]:
    os.environ |= {"CONCUR": concur, "ZOOKEEPER_JARS": f"{tools}/server"}
    ensemble = Ensemble(arguments=["-Dzookeeper.extendedTypesEnabled=true"])
    ensemble.start()
    output = run_zkcli(tools, ensemble, SCRIPT.lstrip())
    ensemble.terminate()
    lines = [line for line in output.splitlines() if not VARIABLE_LINE.search(line)]
    # zkCli prints events from another thread, so they are ordered only among themselves.
    return sorted(lines, key=lambda line: line.startswith("WatchedEvent"))


def trace_deletion(concur: str, tools: str) -> str:
    """Returns the line with which `concur requests` reports zkCli's deletion."""
    endpoint = f"127.0.0.1:{free_port()}"
    ensemble = Ensemble(arguments=["--native-address", endpoint], size=1)
    ensemble.start()
    command = [concur, "requests", "--writes", "--for", "3min", "-n", "zookeeper", "--endpoints", endpoint]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as requests:
        assert requests.stdout and "subscribed" in requests.stdout.readline()
        run_zkcli(tools, ensemble, "create /traced\ndelete /traced\nquit\n")
        line = next((line for line in requests.stdout if " delete " in line), "")
    ensemble.terminate()
    return line


def main(concur: str, tools: str) -> None:
    expected, actual, checks = run_script("", tools), run_script(concur, tools), Checks()
    checks.expect("the script ran", "Created /a/item-0000000000" in expected, "\n".join(expected))
    checks.expect_eq("the number of lines", len(expected), len(actual))
    for number, (expected_line, actual_line) in enumerate(zip(expected, actual, strict=False)):
        checks.expect_eq(f"line {number}", expected_line, actual_line)
    deletion = trace_deletion(concur, tools)
    checks.expect("concur requests shows a deletion", "/traced" in deletion, deletion)
    checks.finish()


if __name__ == "__main__":
    main(*sys.argv[1:])
