#!/usr/bin/env python3
"""Runs the manual's first cluster and its deployment by hand as written, then the systemd unit's settings and the Compose file's commands.

usage: machines.py CONCUR TOOLS     (TOOLS is a directory with docker-compose)
"""

import json
import re
import shlex
import sys

import sandbox
import testkit
from sandbox import REPOSITORY, Host, attempt, run, volume


def wait_until_succeeds(script):
    testkit.wait_for(script, lambda: attempt(script).returncode == 0)


def stop(processes):
    for process in processes:
        process.terminate()
    assert [process.wait(testkit.TIMEOUT_SECONDS) for process in processes] == [0] * len(processes)


def check_first_cluster():
    """Types the README and then Getting started in one directory. Each page must stop the servers that it starts."""
    for page in (REPOSITORY / "README.md", REPOSITORY / "docs/start/getting-started.md"):
        for text, name in re.findall(r"(?s)```toml\n(# (\S+)\n.*?)```", page.read_text()):
            run(f"cat > {name}", text)
        commands = "".join(re.findall(r"(?m)^\$ (?!cargo|concur demo --global)(.*\n)", page.read_text()))
        # The pages show a diff only after an edit, so it must find differences.
        commands = re.sub(r"(?m)^concur diff .*", r"\g<0> && exit 1 || [ $? -eq 6 ]", commands)
        script = re.sub(r"(.* &\n)+", r"\g<0>until concur status; do sleep 0.1; done\n", commands) + "wait"
        run(f"timeout {testkit.TIMEOUT_SECONDS} bash -exc {shlex.quote(script)} > logs/{page.stem} 2>&1")


def check_protected_cluster():
    certificates, serve, client = sandbox.manual_blocks("reference/deployment-by-hand.md")[:3]
    names = ["db1", "db2", "db3"]
    run(certificates)
    for name in names:
        run(f"cp {shlex.quote(str(REPOSITORY))}/packaging/debian/tls.toml {name}; chown -R 2379 {name}")
    hosts = [Host(name, {"/etc/concur": name, "/var/lib/concur": volume(name)}) for name in names]
    sandbox.set_names((host.address, f"{host.name}.internal") for host in hosts)
    processes = [host.spawn(["/bin/sh", "-c", f"exec {serve}"], {"PATH": "/opt/bin:/usr/bin"}) for host in hosts]
    wait_until_succeeds(client)
    anonymous = attempt("concur put hello anonymous --endpoints db1.internal:2379 --cacert ca.pem")
    assert anonymous.returncode != 0 and "user" in anonymous.stderr, anonymous
    stop(processes)

    # The unit's settings must open the same data, and rebuild a lost disk.
    run("rm -r volumes/db3/*")
    environment = dict(re.findall(r"(?m)^#(CONCUR_\w+)=(.*)", (REPOSITORY / "packaging/debian/environment").read_text()))
    [command] = re.findall(r"ExecStart=/usr/bin/(.*)", (REPOSITORY / "packaging/debian/concur.service").read_text())
    processes = [host.spawn(command.split(), environment) for host in hosts]
    wait_until_succeeds('concur get hello --endpoints db3.internal:2379 --cacert ca.pem --user "root:$(cat root-password)" | grep world')
    wait_until_succeeds(client)
    stop(processes)


def check_compose_file():
    compose_file = (REPOSITORY / "packaging/container/compose.yaml").read_text()
    project = json.loads(run("CONCUR_INITIAL_CLUSTER_STATE=new docker-compose -f - config --format json", compose_file))
    hosts, processes = {}, []
    for name, service in project["services"].items():
        hosts[name] = Host(service["hostname"], {mount["target"]: volume(mount["source"]) for mount in service["volumes"]})
        processes.append(hosts[name].spawn(["concur", *service["command"]], service["environment"]))
    sandbox.set_names((host.address, name) for name, host in hosts.items())
    wait_until_succeeds(hosts["n1"].script(["concur", "status"], {}))
    run("concur put hello world --endpoints n1:2379; concur get hello --endpoints n3:2379 | grep world")
    stop(processes)


if len(sys.argv) != 3:
    sys.exit(__doc__)
sandbox.enter(*sys.argv[1:])
try:
    for check in (check_first_cluster, check_protected_cluster, check_compose_file):
        check()
        print("passed:", check.__name__)
except BaseException:
    sandbox.print_logs()
    raise
