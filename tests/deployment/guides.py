"""Types the guides of docs/operate on hosts under systemd, from the sandbox as the workstation. `packages.py` runs these checks in order.

Every command comes from a console block of the manual, except those that cause a fault or inspect the result.
"""

import contextlib
import itertools
import json
import re
import threading
from collections.abc import Iterator

import sandbox
import testkit
from sandbox import WORK_DIR, attempt, run
from systemd_hosts import SystemdHost

PROFILE_FLAG = "--client-profile prod/client.toml"
BOOTSTRAP_MESSAGE = "bootstrapping a new cluster"
WRITER_COUNT = 2


def check_six_commands(hosts: list[SystemdHost]) -> None:
    commands = sandbox.manual_blocks("operate/deployment.md")[0].splitlines()
    assert len(commands) <= 6, commands

    # No command is repeated, and nothing waits between them.
    outputs = [run(command) for command in commands]
    for command in commands[1:]:
        assert command in outputs[0], f"init does not print `{command}`:\n{outputs[0]}"
    assert "HEALTHY: all 3 nodes are up" in outputs[-1], outputs[-1]

    type_block("operate/deployment.md", "concur put hello")
    run(f"concur put written-once kept {PROFILE_FLAG}")
    wait_until_healthy(hosts)
    assert_protected()

    ca_key_line = (WORK_DIR / "prod/secrets/ca.key").read_text().splitlines()[1]
    for host in hosts:
        assert host.run(f"stat -c %U /proc/{host.read_property('MainPID')}") == "concur\n"
        assert ca_key_line not in run(f"tar -xOf prod/bundles/{host.name}.tar"), f"the bundle of {host.name} has the CA's key"


def check_expired_certificates(hosts: list[SystemdHost]) -> None:
    """The hosts share the machine's clock, so their certificates are signed again with no lifetime. A restart ends the old connections."""
    for host in hosts:
        stored = f"prod/secrets/nodes/{host.name}.pem"
        run(f"""openssl x509 -x509toreq -in {stored} -key {stored} -copy_extensions copy > request.pem
            openssl x509 -req -in request.pem -copy_extensions copy -CA prod/ca.pem -CAkey prod/secrets/ca.key -days 0 > expired.pem
            openssl pkey -in {stored} >> expired.pem
            tee {stored} {host.root}/etc/concur/bundle/node.pem < expired.pem""")
    wait_until_succeeds("! openssl x509 -in expired.pem -checkend -2")
    for host in hosts:
        host.run("systemctl stop concur")
    for host in hosts:
        host.run("systemctl start --no-block concur")
    wait_until_succeeds(f"concur get written-once {PROFILE_FLAG} 2>&1 | grep -i expired")

    type_block("operate/failures.md", "concur cert renew")
    wait_until_healthy(hosts)


def check_renewal(hosts: list[SystemdHost]) -> None:
    old_certificates = [fetch_certificate(host) for host in hosts]
    with expect_no_restart(hosts):
        type_block("operate/tls.md", "concur cert renew prod\n")

    for host, old_certificate in zip(hosts, old_certificates, strict=True):
        assert fetch_certificate(host) != old_certificate, f"{host.name} presents its old certificate"
    wait_until_healthy(hosts)


def check_rotation_stops_for_one_node(hosts: list[SystemdHost]) -> None:
    rotate = "concur cert rotate-ca prod --applications-trust-both"

    def advance() -> list[str]:
        """Runs one phase, and returns the installations that it prints."""
        return re.findall(r"ssh root@.*", run(rotate))

    def assert_stopped_by(host: SystemdHost) -> None:
        refusal = attempt(rotate)
        assert refusal.returncode == 1 and host.name in refusal.stderr, refusal

    *others, last = advance()
    run("\n".join(others))
    assert_stopped_by(hosts[2])
    run(last)
    hosts[1].run("systemctl stop concur")
    assert_stopped_by(hosts[1])
    hosts[1].run("systemctl start concur")
    wait_until_healthy(hosts)

    for _ in range(2):
        run("\n".join(advance()))
    assert not advance(), "the fourth run has not ended the rotation"


def check_ca_rotation(hosts: list[SystemdHost]) -> None:
    run("cp prod/ca.pem old-ca.pem")
    with expect_no_restart(hosts):
        output = type_block("operate/tls.md", "concur cert rotate-ca prod\n")
    assert "The rotation is complete" in output, output

    old_ca = (WORK_DIR / "old-ca.pem").read_text().strip()
    for host in hosts:
        url = f"https://{host.name}.internal:2379/livez"
        run(f"curl --fail --cacert prod/ca.pem {url}")
        assert attempt(f"curl --cacert old-ca.pem {url}").returncode == 60, f"the old CA still verifies {host.name}"
        assert old_ca not in host.run("cat /etc/concur/bundle/ca.pem"), f"{host.name} still trusts the old CA"
    wait_until_healthy(hosts)
    hosts[0].run("systemctl start concur-backup")


def check_added_node(hosts: list[SystemdHost]) -> None:
    listing = type_block("operate/membership.md", "db4.tar")
    assert re.search(r"(?m)^db4 .*\bactive\b", listing), listing
    password = (WORK_DIR / "prod/secrets/root-password").read_text().strip()
    assert password not in run("tar -xOf prod/bundles/db4.tar"), "a joining bundle has root's password"

    type_block("operate/membership.md", "concur apply")
    wait_until_healthy(hosts)


def check_replaced_disk(hosts: list[SystemdHost]) -> None:
    type_block("operate/failures.md", "mv /var/lib/concur/db2")
    wait_until_healthy(hosts)


def check_replaced_machine(hosts: list[SystemdHost]) -> None:
    """Only the package remains on db3, as on a new machine."""
    hosts[2].run("""systemctl disable --now concur
        rm -r /var/lib/concur /etc/concur/bundle /etc/systemd/system/concur.service.d
        systemctl daemon-reload""")
    type_block("operate/failures.md", "concur bundle create prod db3")
    wait_until_healthy(hosts)


def check_restore(hosts: list[SystemdHost]) -> None:
    type_block("operate/backups.md", "concur backup save monday")
    keys = run(f"concur get writer/ --prefix {PROFILE_FLAG}")
    for host in hosts:
        host.run("systemctl stop concur; rm -r /var/lib/concur")
    for host in hosts:
        host.run("systemctl start --no-block concur")

    for host in hosts:
        wait_until_succeeds(host.script(["sh", "-c", f"{current_log_command(host)} | grep 'forbids a new cluster'"], {}))
    assert attempt(f"concur put hello empty {PROFILE_FLAG}").returncode != 0
    for host in hosts:
        assert BOOTSTRAP_MESSAGE not in host.run(current_log_command(host)), f"{host.name} founded an empty cluster"

    # The guide asks its reader to list every node.
    restore = find_block("operate/backups.md", "--restore").replace("db1 db2 db3", " ".join(host.name for host in hosts))
    run_with_profile(restore)
    wait_until_healthy(hosts)
    assert_protected()
    assert run(f"concur get writer/ --prefix {PROFILE_FLAG}") == keys
    hosts[0].run("systemctl start concur-backup")


def check_retired_node(retiring: SystemdHost, staying: list[SystemdHost]) -> None:
    """The guide describes these steps in prose, so the commands are those that `bundle create` prints."""
    system_file = WORK_DIR / "prod/system.toml"
    system_file.write_text(re.sub(rf'\[\[members]]\nname = "{retiring.name}"\n(.+\n)*', "", system_file.read_text()))
    output = json.loads(run("concur bundle create prod -o json"))
    assert retiring.name not in (WORK_DIR / "prod/client.toml").read_text(), "the profile keeps the retired node"

    [retire] = output["retiring_commands"]
    run(retire)
    wait_until_succeeds(f"curl --fail --cacert prod/ca.pem https://{retiring.name}.internal:2379/readyz/node")
    members = run(f"concur member list {PROFILE_FLAG}")
    assert not re.search(rf"{retiring.name}.*\bvoter", members), members

    retiring.run("systemctl disable --now concur")
    run("\n".join(output["commands"][: len(staying)]))
    wait_until_healthy(staying)


@contextlib.contextmanager
def write_continuously() -> Iterator[None]:
    """Every write must succeed, and still be there at the end. Each one opens a new connection, and so checks the certificates."""
    stop = threading.Event()

    def write(writer: int) -> list[str]:
        keys = []
        for number in itertools.count():
            key = f"writer/{writer}/{number}"
            run(f"concur put {key} written --timeout 60s {PROFILE_FLAG}")
            keys.append(key)
            if stop.wait(0.2):
                break
        return keys

    writers = [testkit.in_background(write, writer) for writer in range(WRITER_COUNT)]
    try:
        yield
    finally:
        stop.set()

    written = {key for writer in writers for key in writer.result(testkit.TIMEOUT_SECONDS)}
    stored = set(re.findall(r"writer/\S+", run(f"concur get writer/ --prefix --keys-only {PROFILE_FLAG}")))
    assert stored == written, f"lost: {written - stored}; never written: {stored - written}"
    print(f"passed: all {len(written)} writes succeeded, and none was lost")


@contextlib.contextmanager
def expect_no_restart(hosts: list[SystemdHost]) -> Iterator[None]:
    processes = [host.read_property("MainPID") for host in hosts]
    yield
    assert [host.read_property("MainPID") for host in hosts] == processes, "a node has restarted"


def assert_protected() -> None:
    anonymous = attempt("concur get written-once --endpoints db1.internal:2379 --cacert prod/ca.pem")
    assert anonymous.returncode != 0 and "user" in anonymous.stderr, anonymous
    strict_access = json.loads(run(f"concur auth strict -o json {PROFILE_FLAG}"))
    assert strict_access["grace_seconds"] == 24 * 3600, strict_access


def fetch_certificate(host: SystemdHost) -> str:
    return run(f"openssl s_client -connect {host.name}.internal:2379 2> /dev/null | openssl x509")


def current_log_command(host: SystemdHost) -> str:
    """The command that prints the log of the service's present process."""
    return f"journalctl _SYSTEMD_INVOCATION_ID={host.read_property('InvocationID')}"


def find_block(page: str, text: str) -> str:
    blocks = [block for block in sandbox.manual_blocks(page) if text in block]
    assert len(blocks) == 1, f"{page} has {len(blocks)} console blocks with {text!r}"
    return blocks[0]


def type_block(page: str, text: str) -> str:
    return run_with_profile(find_block(page, text))


def run_with_profile(script: str) -> str:
    """A loop of the manual ends quietly at a failed installation, but here that must fail the check."""
    script = script.replace("|| break", "")
    return run(f"export CONCUR_CLIENT_PROFILE=$PWD/prod/client.toml\n{script}")


def wait_until_healthy(hosts: list[SystemdHost]) -> None:
    """Waits until every node has the first data, and the cluster matches its file."""
    for host in hosts:
        wait_until_succeeds(host.script(["systemctl", "is-active", "concur"], {}))
        wait_until_succeeds(f"concur get written-once --endpoints {host.name}.internal:2379 {PROFILE_FLAG} | grep kept")
    status = wait_until_succeeds(f"concur status {PROFILE_FLAG}")
    for host in hosts:
        assert re.search(rf"{host.name}.*\bhealthy", status), status
    wait_until_succeeds(f"concur diff prod/system.toml {PROFILE_FLAG}")


def wait_until_succeeds(script: str) -> str:
    """Returns the script's output. After a timeout, the logs show its last attempt."""
    log = WORK_DIR / "logs/last-attempt"
    testkit.wait_for(script, lambda: attempt(f"exec &> {log}\n{script}").returncode == 0, 1)
    return log.read_text()
