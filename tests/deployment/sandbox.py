"""An isolated network of hosts, each with its own address, host name and root directory. It needs root."""

import itertools
import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(REPOSITORY / "tools/testkit"))

# The long checks also type the guides of the last release.
GUIDES = Path(os.environ.get("CONCUR_GUIDES", REPOSITORY / "docs"))
WORK_DIR = Path("/run/sandbox")
_host_numbers = itertools.count(2)


def enter(concur, tools):
    """Restarts the script in its own network, mount and process namespaces, so nothing can reach the machine's network or outlive it."""
    if os.getpid() != 1:
        os.execvp("unshare", ["unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child", sys.executable, "-u", *sys.argv])
    run(f"""mount -t tmpfs tmpfs /run; mkdir -p {WORK_DIR}/bin {WORK_DIR}/logs; cd {WORK_DIR}
        touch hosts; mount --bind hosts /etc/hosts
        echo 'hosts: files' > nsswitch.conf; mount --bind nsswitch.conf /etc/nsswitch.conf
        ip link set lo up; ip link add br0 address 02:00:00:00:00:01 type bridge; ip address add 10.244.0.1/24 dev br0; ip link set br0 up""")
    shutil.copy(concur, WORK_DIR / "bin/concur")
    path = f"{WORK_DIR}/bin:{Path(tools).resolve()}:/usr/sbin:/usr/bin"
    os.environ.clear()
    os.environ.update(PATH=path, HOME=str(WORK_DIR))
    os.chdir(WORK_DIR)
    set_names([])


def use_cgroup_v2():
    """Gives the sandbox the usual layout of cgroups, even on a machine that mixes versions 1 and 2."""
    run("mount --bind $(findmnt --list --noheadings --types cgroup2 --output TARGET | tail -n 1) /sys/fs/cgroup")


def attempt(script, stdin=""):
    return subprocess.run(["bash", "-ec", script], input=stdin, text=True, capture_output=True, timeout=900)


def run(script, stdin=""):
    result = attempt(script, stdin)
    assert result.returncode == 0, f"{script}\nexited with {result.returncode}\n{result.stdout}{result.stderr}"
    return result.stdout


def add_program(name: str, script: str) -> None:
    """Puts a Bash script on the sandbox's PATH."""
    path = WORK_DIR / "bin" / name
    path.write_text(f"#!/bin/bash -e\n{script}\n")
    path.chmod(0o755)


def set_names(addresses_and_names):
    # One write of a constant size, so that a resolver never finds the file truncated.
    text = "".join(f"{address} {name}\n" for address, name in [("127.0.0.1", "localhost"), *addresses_and_names])
    with open("/etc/hosts", "r+b", buffering=0) as hosts:
        hosts.write(text.ljust(4096, "\n").encode())


def manual_blocks(page):
    """The commands of each console block of a page of the manual, without their prompts and their output."""
    blocks = re.findall(r"```console\n(.*?)```", (GUIDES / page).read_text(), re.DOTALL)
    return [extract_commands(block) for block in blocks]


def extract_commands(block):
    commands = ""
    for line in block.splitlines(keepends=True):
        if line.startswith("$ "):
            commands += line.removeprefix("$ ")
        elif is_unfinished(commands):
            commands += line
    return commands


def is_unfinished(commands):
    """Whether the shell would read another line. Bash complains about an open loop, quotation or here-document."""
    return commands.endswith("\\\n") or bool(subprocess.run(["bash", "-n"], input=commands, text=True, capture_output=True).stderr)


def print_logs():
    for log in sorted((WORK_DIR / "logs").iterdir()):
        print(f"--- {log.name}", *(line[:300] for line in log.read_text(errors="replace").splitlines()[-25:]), sep="\n")


class Host:
    """A machine or container. Its user can write only to those of `mounts` (directories by mount point) that it owns."""

    def __init__(self, name, mounts, user="2379:2379", extra_group=2379):
        number = next(_host_numbers)
        self.name, self.mounts, self.user, self.extra_group = name, mounts, user, extra_group
        self.link, self.address, self.log = f"host{number}", f"10.244.0.{number}", WORK_DIR / "logs" / name
        self.root = WORK_DIR / "roots" / self.link
        run(f"""ip netns add {self.link}; ip link add {self.link} type veth peer name eth0 netns {self.link}; ip link set {self.link} master br0 up
            ip -n {self.link} address add {self.address}/24 dev eth0; ip -n {self.link} link set eth0 up; ip -n {self.link} link set lo up
            mkdir -p {self.root}/etc {self.root}/var/lib/concur; ln {WORK_DIR}/hosts {WORK_DIR}/nsswitch.conf {self.root}/etc""")

    def script(self, command, environment):
        """The shell command that runs `command` on this host."""
        system = {path: path for path in ("/usr", "/bin", "/lib", "/lib64", "/proc", "/dev") if os.path.exists(path)}
        mounts = {**system, "/opt/bin": WORK_DIR / "bin", **self.mounts}
        setup = "".join(f"mount --mkdir --rbind {source} {self.root}{target}; " for target, source in mounts.items())
        setup += f"hostname {self.name}; exec chroot --userspec {self.user} --groups {self.extra_group} {self.root} "
        setup += '/usr/bin/env -i -C /var/lib/concur PATH=/opt/bin "$@"'
        variables = [f"{name}={value}" for name, value in environment.items()]
        return shlex.join(["exec", "nsenter", f"--net=/run/netns/{self.link}", "unshare", "--mount", "--uts", "sh", "-ec", setup, "sh", *variables, *command])

    def spawn(self, command, environment):
        with open(self.log, "a") as log:
            return subprocess.Popen(self.script(command, environment), shell=True, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def disconnect(self):
        run(f"ip link delete {self.link}")


def volume(name):
    """A directory, which at first belongs to the hosts' default user."""
    path = WORK_DIR / "volumes" / name
    if not path.exists():
        path.mkdir(parents=True)
        os.chown(path, 2379, 2379)
    return path
