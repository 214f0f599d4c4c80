#!/usr/bin/env python3
"""Installs the Debian package on hosts under systemd, and types the manual's guides. Then builds and runs the container image.

usage: packages.py DIST_DIR CACHE_DIR     (DIST_DIR is the output of packaging/build; CACHE_DIR keeps a Debian root between runs)

It needs root and Debian's debootstrap, systemd-container, openssh-client, git, podman and crun. It uses the network only to fill CACHE_DIR.
"""

import html
import os
import re
import shlex
import shutil
import sys
from pathlib import Path
from urllib.parse import unquote, urlsplit

import guides
import sandbox
import systemd_hosts
import testkit
from guides import find_block, wait_until_healthy, wait_until_succeeds
from sandbox import REPOSITORY, WORK_DIR, attempt, run

GUIDE = "operate/deployment.md"
BY_HAND = "reference/deployment-by-hand.md"
SETTINGS = "cat /etc/default/concur* /etc/concur/*.toml /etc/concur/bundle/*.*"


def main():
    if len(sys.argv) != 3 or os.geteuid() != 0 or not all(map(shutil.which, ["debootstrap", "systemd-nspawn", "ssh", "podman", "crun"])):
        sys.exit(__doc__)
    dist = Path(sys.argv[1]).resolve()
    if len(list(dist.glob("concur_*.deb"))) != 1:
        sys.exit(f"{dist} must contain exactly one Debian package: run packaging/build")
    root = systemd_hosts.bootstrap(sys.argv[2])
    sandbox.enter(dist / "container/concur", dist / "container")
    Path("dist").symlink_to(dist)

    try:
        run_check(check_archive)
        check_deployment_with_bundles(root)
        check_deployment_by_hand(root)
        run_check(check_image, root)
    except BaseException:
        sandbox.print_logs()
        raise


def check_deployment_with_bundles(root: Path) -> None:
    with systemd_hosts.boot_hosts(root, ["db1", "db2", "db3", "db4"]) as hosts:
        founders = hosts[:3]
        run_check(check_install, hosts)
        for check in (guides.check_first_rollout, check_backup_timer, check_rolling_restart, check_crash, check_reboot, check_reinstall):
            run_check(check, founders)
        run_check(guides.check_expired_certificates, founders)
        run_check(guides.check_outage, founders)

        with guides.write_continuously():
            run_check(guides.check_renewal, founders)
            run_check(guides.check_user_with_sudo, founders)
            run_check(guides.check_unreachable_host, founders)
            run_check(guides.check_rotation_stops_for_one_node, founders)
            run_check(guides.check_ca_rotation, founders)
            run_check(guides.check_node_settings, founders)
            run_check(guides.check_quorum_is_kept, founders)
            run_check(guides.check_added_node, hosts)
            run_check(guides.check_replaced_disk, hosts)
            run_check(guides.check_replaced_machine, hosts)
            run_check(guides.check_retired_node, hosts[3], founders)
            run_check(guides.check_killed_rollouts, hosts)
            run_check(guides.check_lost_node, hosts[3], founders)

        run_check(guides.check_restore, founders)
        run_check(guides.check_killed_first_rollout, founders)
        run_check(check_removal, founders)


def check_deployment_by_hand(root: Path) -> None:
    with systemd_hosts.boot_hosts(root, ["db1", "db2", "db3"]) as hosts:
        run_check(check_install, hosts)
        run_check(check_service_finds_data_of_typed_command, hosts)


def run_check(check, *arguments):
    check(*arguments)
    print("passed:", check.__name__)


def check_archive():
    run("mkdir archive; tar -C archive --strip-components 1 -xf dist/concur-*.tar.gz")
    assert os.readlink("archive/bin/etcd") == "concur"
    assert "etcd Version" in run("archive/bin/etcd --version")
    verify_manual(WORK_DIR / "archive")


def check_install(hosts):
    for host in hosts:
        run(f"cp dist/concur_*.deb {host.root}/root")
        install(host)
        assert host.read_property("ActiveState") == "inactive"
        assert host.read_property("UnitFileState", "concur-backup.timer") == "disabled"
        host.run("! command -v etcd")
    verify_manual(hosts[0].root / "usr/share/doc/concur")


def check_service_finds_data_of_typed_command(hosts: list[systemd_hosts.SystemdHost]) -> None:
    """The command runs in root's home directory, and the service in another. They must not found two clusters."""
    run(find_block(BY_HAND, "openssl req"))
    processes = []
    for host in hosts:
        run(f"cp {host.name}/* {host.root}/etc/concur")
        processes.append(host.spawn(["sh", "-c", "exec " + find_block(BY_HAND, "concur serve --nodes")], {}))
    wait_until_succeeds(find_block(BY_HAND, "concur status"))

    for host in hosts:
        host.run("kill $(grep -lx concur /proc/[0-9]*/comm | cut -d/ -f3)")
    for process in processes:
        assert process.wait(testkit.TIMEOUT_SECONDS) == 0
    for host in hosts:
        host.run(find_block(BY_HAND, "systemctl enable"))

    connection = "--endpoints db1.internal:2379 --cacert ca.pem"
    wait_until_succeeds(f'concur get hello {connection} --user "root:$(cat root-password)" | grep world')
    wait_until_succeeds(find_block(BY_HAND, "concur status"))
    anonymous = attempt(f"concur get hello {connection}")
    assert anonymous.returncode != 0 and "user" in anonymous.stderr, anonymous
    for host in hosts:
        assert guides.BOOTSTRAP_MESSAGE not in host.run("journalctl -u concur"), f"the service of {host.name} founded a second cluster"
    logs = "".join(host.log.read_text() for host in hosts)
    assert re.search(rf"{guides.BOOTSTRAP_MESSAGE}.*/var/lib/concur/db.\.concur", logs), "the log does not name the new data directory"


def check_backup_timer(hosts):
    host = hosts[0]
    guides.type_block(GUIDE, "concur-backup.timer")
    assert host.read_property("ActiveState", "concur-backup.timer") == "active"
    [first] = host.run("ls /var/lib/concur-backup").split()
    assert "is intact and complete" in host.run(f"concur backup verify /var/lib/concur-backup/{first}")
    for path in ("/etc/default/concur-backup", "/var/lib/concur-backup"):
        assert host.attempt(f"runuser -u concur -- test -r {path}").returncode == 1, f"the node's user can read {path}"

    # The timer itself starts this run, which saves to a directory outside the unit's own.
    host.run("""install -d -o concur-backup /srv/backups
        echo CONCUR_BACKUP_OUT=/srv/backups >> /etc/default/concur-backup
        mkdir /run/systemd/system/concur-backup.timer.d
        printf '[Timer]\\nOnActiveSec=1\\nAccuracySec=1\\n' > /run/systemd/system/concur-backup.timer.d/soon.conf
        systemctl daemon-reload
        systemctl restart concur-backup.timer""")
    wait_until_succeeds(host.script(["sh", "-c", "concur backup verify /srv/backups/*"], {}))

    # A job that starts before its cluster waits for it.
    testkit.wait_for("the job to end", lambda: host.read_property("ActiveState", "concur-backup") == "inactive", 0.5)
    host.run(f"""rm -r /srv/backups/*
        echo CONCUR_ENDPOINTS={host.name}.internal:2379 >> /etc/default/concur-backup
        systemctl stop concur
        systemctl start --no-block concur-backup""")
    wait_until_succeeds(host.script(["sh", "-c", "journalctl -u concur-backup | grep error:"], {}))
    host.run("systemctl start concur")
    wait_until_succeeds(host.script(["sh", "-c", "concur backup verify /srv/backups/*"], {}))
    host.run("rm -r /run/systemd/system/concur-backup.timer.d; systemctl daemon-reload")
    wait_until_healthy(hosts)


def check_rolling_restart(hosts):
    for host in hosts:
        host.run("systemctl restart concur")
        wait_until_succeeds(f"curl --fail --cacert prod/ca.pem https://{host.name}.internal:2379/readyz/node")
        run(f"concur put restarted {host.name} --endpoints {host.name}.internal:2379 {guides.PROFILE_FLAG}")
        assert "Failed with result" not in host.run("journalctl -u concur"), f"{host.name} did not stop cleanly"
    wait_until_healthy(hosts)


def check_crash(hosts):
    hosts[0].run(f"kill -9 {hosts[0].read_property('MainPID')}")
    testkit.wait_for("systemd to restart the node", lambda: hosts[0].read_property("NRestarts") == "1", 0.5)
    wait_until_healthy(hosts)


def check_reboot(hosts):
    """All hosts are down at once, so the data can come only from their disks."""
    for host in hosts:
        host.shut_down()
    for host in hosts:
        host.boot()
    wait_until_healthy(hosts)


def check_reinstall(hosts):
    host = hosts[0]
    host.run("echo '# edited' >> /etc/concur/tls.toml")
    settings = host.run(SETTINGS)
    process = host.read_property("MainPID")

    assert "Setting up concur" in install(host, "--reinstall")
    assert host.read_property("MainPID") == process, "the package restarted the node"
    assert host.run(SETTINGS) == settings, "the package changed the settings"
    wait_until_healthy(hosts)


def check_removal(hosts):
    for host in hosts:
        host.run("dpkg --remove concur; test ! -e /usr/bin/concur")
        assert host.read_property("ActiveState") == "inactive"
        assert host.read_property("LoadState") == "not-found"
    for host in hosts:
        install(host)
        assert host.read_property("UnitFileState") == "enabled"
        host.run("systemctl start --no-block concur")
    wait_until_healthy(hosts)

    host = hosts[0]
    checksums = "find /var/lib/concur -type f -exec cksum {} +"
    data = host.run(f"systemctl stop concur; {checksums}")
    host.run("dpkg --purge concur; test ! -e /etc/default/concur")
    assert data and host.run(checksums) == data, "purging changed the data"
    host.run("test ! -e /etc/default/concur-backup; ls /var/lib/concur-backup/*/manifest.json")
    assert not host.run("find /etc/systemd -type l -name 'concur*'"), "a later installation would start at boot without being enabled"


def check_image(root):
    print("note: the image's base is the bootstrapped Debian root, which already has age and ca-certificates; no base image is pulled")
    sandbox.use_cgroup_v2()
    # Podman keeps its files in these directories. Its default limits may exceed the machine's.
    run("for directory in /var/lib/containers /dev/shm; do mount --mkdir -t tmpfs tmpfs $directory; done")
    podman = "TMPDIR=/run podman --runtime crun --storage-driver overlay --cgroup-manager cgroupfs --events-backend none --network-config-dir /run/networks"
    limits = "--ulimit nofile=4096:4096 --ulimit nproc=4096:4096"
    run(f"tar -C {shlex.quote(str(root))} -c . | {podman} import --change ENV=PATH=/usr/local/bin:/usr/sbin:/usr/bin - base")
    run(f"{podman} build {limits} --pull=never --from base --isolation chroot --layers=false --tag concur dist/container/")

    host = sandbox.Host("container", {})
    start = f"{podman} run {limits} --pull=never --detach --name node --cgroups=disabled --network ns:/run/netns/{host.link} --log-driver k8s-file"
    start += f" --log-opt path={host.log} --read-only --read-only-tmpfs=false --cap-drop all --volume data:/var/lib/concur"
    flags = f"--name n1 --data-dir n1 --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://{host.address}:2379"
    endpoint = f"--endpoints {host.address}:2379"

    # The second container must find the first one's data in the volume.
    for command, client in [
        (f"concur serve --insecure --initial-cluster-state new {flags}", f"concur put hello world {endpoint}"),
        (f"--entrypoint etcd concur {flags}", f"concur get hello {endpoint} | grep world"),
    ]:
        run(f"{start} {command}")
        wait_until_succeeds(client)
        assert run(f"{podman} exec node id -u") == "2379\n"
        assert run(f"{podman} exec node readlink /usr/local/bin/etcd") == "concur\n"
        assert "Read-only file system" in attempt(f"{podman} exec node touch /tmp/file").stderr

        run(f"{podman} kill --signal TERM node")
        assert run(f"{podman} wait node") == "0\n", "the node did not stop cleanly"
        run(f"{podman} rm node")


def verify_manual(directory):
    """Every page is at the path that messages cite, and every local link of the site reaches its file and heading."""
    site = directory / "manual"
    assert list(site.glob("searchindex*.js")), f"{site} has no site: run packaging/build with mdbook on PATH"
    pages = {page: page.read_text() for page in site.rglob("*.html")}
    for source in (REPOSITORY / "docs").rglob("*.md"):
        path = source.relative_to(REPOSITORY)
        assert (directory / path).is_file() and site / path.with_suffix(".html") in pages, f"{path} is missing from {directory}"

    dead_links = []
    for page, text in pages.items():
        for link in re.findall(r'<\w[^<>]* (?:href|src)="([^"]*)"', text):
            url = urlsplit(unquote(html.unescape(link)))
            if url.scheme:
                continue
            target = (page.parent / url.path).resolve() if url.path else page
            has_file = target.is_file() and target.is_relative_to(site)
            has_heading = not url.fragment or f'id="{url.fragment}"' in pages.get(target, "")
            if not (has_file and has_heading):
                dead_links.append(f"{page.relative_to(site)}: {link}")
    assert not dead_links, "dead links:\n" + "\n".join(dead_links)


def install(host, flags=""):
    [command] = re.findall(r"`(apt-get install .*?)`", (REPOSITORY / "docs" / GUIDE).read_text())
    return host.run(f"{command} --yes {flags}")


if __name__ == "__main__":
    main()
