#!/usr/bin/env python3
"""Runs the commands of docs/operate/kubernetes.md against a real control plane, and checks after each step that no acknowledged write is lost.

usage: chart.py CONCUR TOOLS     (TOOLS is a directory with helm, kubectl and Kubernetes' servers)
"""

import base64
import http.client
import json
import os
import re
import socket
import ssl
import sys
import threading
import time

import control_plane
import kubelet
import sandbox
from control_plane import CORE, api
from sandbox import attempt, run
from testkit import wait_for

UPGRADE = "helm upgrade db packaging/helm/concur --wait --reuse-values --set "
COMMANDS = re.findall(r"(?m)^(?:helm|kubectl) .*", "".join(sandbox.manual_blocks("operate/kubernetes.md")))
unused_commands = set(COMMANDS)


def manual(*substrings):
    """Runs the manual's command that contains each substring."""
    for substring in substrings:
        [command] = (command for command in COMMANDS if substring in command)
        unused_commands.discard(command)
        # The manual's reader types these passwords at the terminal.
        command = command.replace("--user root", "--user root:$PASSWORD").replace("operator add backup", "operator add backup:$BACKUP_PASSWORD")
        run(in_pod(*match.groups()) if (match := re.fullmatch(r"kubectl exec (?:-it )?(\S+) -- (.*)", command)) else command)


def in_pod(name, command):
    pod = kubelet.pods[name]
    return f"{pod.host.script([], pod.environment)} {command}"


def concur(arguments, pod="db-0"):
    return run(in_pod(pod, f"concur {arguments} --user root:$PASSWORD --timeout 120s"))


def expect_refusal(command, reason):
    result = attempt(command)
    assert result.returncode != 0 and reason in result.stderr, result


def addresses(service):
    return sorted(address for name, address, _ in control_plane.ready_endpoints() if name == service)


def connect(release, address, port):
    tls = ssl.create_default_context(cafile=f"{release}-server-ca.crt")
    return tls.wrap_socket(socket.create_connection((address, port), 20), server_hostname=f"{release}.default.svc")


def encode(text):
    return base64.b64encode(text.encode()).decode()


class Client:
    """An etcd client on one connection through a release's Service."""

    def __init__(self, release, address):
        self.connection, self.headers = http.client.HTTPConnection(address, 2379), {}
        self.connection.sock = connect(release, address, 2379)
        self.headers = {"Authorization": self.call("auth/authenticate", name="root", password=os.environ["PASSWORD"])["token"]}

    def call(self, path, **request):
        self.connection.request("POST", f"/v3/{path}", json.dumps(request), self.headers)
        response = self.connection.getresponse()
        if response.status != 200:
            raise OSError(response.read())
        return json.load(response)


class Workload:
    """Writes new keys through all ready Pods in turn, and records the revision of each acknowledged write."""

    def __init__(self):
        self.acknowledged, self.failures, self.stopped = {}, 0, threading.Event()
        self.thread = control_plane.in_background(self.write)

    def write(self):
        clients = {}
        while not self.stopped.wait(0.3):
            for address in addresses("db"):
                key = encode(f"key/{len(self.acknowledged) + self.failures}")
                try:
                    clients[address] = clients.get(address) or Client("db", address)
                    self.acknowledged[key] = clients[address].call("kv/put", key=key, value=key)["header"]["revision"]
                except (OSError, http.client.HTTPException):
                    self.failures += 1
                    clients.pop(address, None)

    def verify(self, step, size, release="db"):
        wait_for(f"{size} ready Pods", lambda: len(addresses(release)) == size)
        count = len(self.acknowledged)
        wait_for("more writes", lambda: self.stopped.is_set() or len(self.acknowledged) > count + size)
        expected = {(key, key, revision) for key, revision in self.acknowledged.copy().items()}
        for address in addresses(release):
            stored = Client(release, address).call("kv/range", key=encode("key/"), range_end=encode("key0")).get("kvs", [])
            lost = expected - {(entry["key"], entry["value"], entry["mod_revision"]) for entry in stored}
            assert not lost, f"{step}: {address} lacks {lost}"
        assert "book" in concur("get order -n orders", f"{release}-0") and "broker" in concur("tree get /id -n kafka", f"{release}-0")
        print(f"{time.strftime('%X')} {step}: all {len(expected)} acknowledged writes are on {size} nodes; {self.failures} have failed")


def validate_objects():
    values = "image=x,tls.mode=certManager,tls.issuerRef.name=own,tls.clientCertAuth=true,backup.claim=b,backup.certificateSecret=c,region=dublin,"
    values += "monitoring.serviceMonitor=true,monitoring.prometheusRule=true,monitoring.labels.team=a,nodeSelector.disk=ssd,storage.className=fast"
    values += ",backup.recipients={age1},backup.credentialsSecret=s,restore.url=s3://b/old,restore.credentialsSecret=s,restore.identitySecret=i"
    manifest = run(f"helm template other packaging/helm/concur --set {values}")
    run("kubectl create --dry-run=server --validate=strict --warnings-as-errors -f -", manifest)


def install_wrongly(release, values):
    """Installs a release whose Pods cannot become ready, and returns the ids of all claims."""
    expect_refusal(f"helm install {release} packaging/helm/concur --wait --timeout 10s --set {values}", "not ready")
    pods = " ".join(f"pod/{release}-{i}" for i in range(3))
    run(f"kubectl wait {pods} --for jsonpath={{.spec.nodeName}} --timeout 3m")
    return claim_ids()


def claim_ids():
    return {claim["metadata"]["uid"] for claim in control_plane.list_objects(f"{CORE}/persistentvolumeclaims").values()}


def check_wrong_image():
    """Corrects a first installation, which runs under an assigned user id."""
    claims = install_wrongly("db", f"image={kubelet.MISSING_IMAGE},tls.mode=none,allowOpenCluster=true,assignedUser=true")
    correction = UPGRADE + 'image="$IMAGE"'
    expect_refusal(correction, "kubectl delete statefulset db ")
    manual("delete statefulset", correction)

    run(in_pod("db-0", "concur put hello world"))
    run(in_pod("db-1", "concur backup save /tmp/backup"))
    assert (control_plane.claim_directory("data-db-0") / "data").stat().st_uid == kubelet.ASSIGNED_IDS["runAsUser"]
    assert claim_ids() == claims
    expect_refusal(UPGRADE + "size=1", "have not retired")
    print(f"{time.strftime('%X')} corrected image")

    uninstall()
    run("kubectl delete persistentvolumeclaims --all")


def install():
    manual("generic db-root", "install db ", "create configmap")
    assert run(r"kubectl get configmap db-ca -o jsonpath='{.data.ca\.crt}'").startswith("-----BEGIN CERTIFICATE-----")
    deadline = "kubectl get configmap db-config -o jsonpath={.data.new-cluster-until}"
    assert not run(deadline).startswith("1970")
    run(UPGRADE + "extraPorts.kafka=2181")
    assert run(deadline).startswith("1970"), "an upgrade must end the request for a new cluster"
    concur("namespace create orders")
    concur("put order book -n orders")
    concur("namespace create kafka --kind tree --zookeeper-port 2181")
    concur("tree create /id broker -n kafka")
    with connect("db", addresses("db")[0], 2181) as tree:
        tree.sendall(b"ruok")
        assert tree.recv(4) == b"imok"
    nodes = concur("node list")
    assert all(zone in nodes for zone in control_plane.MACHINE_ZONES.values()), nodes


def wait_until_replaced(pod):
    wait_for(f"a new, ready {pod.name}", lambda: kubelet.pods[pod.name] is not pod and kubelet.pods[pod.name].status == ("Running", True))


def evict(name):
    return api("POST", f"{CORE}/pods/{name}/eviction", {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}})["code"]


def check_disruptions(workload):
    pod = kubelet.pods["db-1"]
    manual("persistentvolumeclaim/")
    wait_until_replaced(pod)

    # The rebuilt node is ready, so it must form a quorum without the next one.
    pod = kubelet.pods["db-2"]
    kubelet.held_back.add("db-2")
    wait_for("an eviction", lambda: evict("db-2") == 201)
    assert evict("db-1") == 429
    run("kubectl wait statefulset/db --for jsonpath={.status.readyReplicas}=2 --timeout 3m")
    expect_refusal(UPGRADE + "image=other", "Pods are ready")
    workload.verify("deleted claim", 2)
    kubelet.held_back.clear()
    wait_until_replaced(pod)
    workload.verify("eviction", 3)


def check_scaling(workload):
    for step in ("growth", "growth with retained claims"):
        manual("size=5")
        workload.verify(step, 5)
        expect_refusal(UPGRADE + "size=3", "size=3,retiring=2")
        manual("retiring=2", "retiring=0")
        wait_for("the retired nodes' removal", lambda: time.sleep(2) or not re.search("db-[34]", concur("node list")))
        workload.verify("retirement", 3)


def check_apply(workload):
    [system] = re.findall(r"(?s)```toml\n(.*?)```", (sandbox.REPOSITORY / "docs/operate/kubernetes.md").read_text())
    run("cat > system.toml", system)
    manual("apply.enabled=true")
    assert "multipaxos" in concur("namespace describe carts")

    # The second Job has another template than the finished one.
    run("sed -i s/multipaxos/zab/ system.toml")
    manual("apply.enabled=true")
    assert "zab" in concur("namespace describe carts")
    workload.verify("applied configuration", 3)


def uninstall(release="db"):
    run(f"helm uninstall {release} --wait; kubectl delete jobs --all")
    wait_for("the Pods to end", lambda: time.sleep(0.5) or not control_plane.list_objects(f"{CORE}/pods"))


def check_reinstallation(workload):
    uninstall()
    install_wrongly("db", f"image={kubelet.MISSING_IMAGE},bootstrap=false,tls.mode=secrets,tls.peerSecret=db-peer,tls.serverSecret=db-server")

    # This looks like a failed first installation, but the claims have data.
    expect_refusal(UPGRADE + "image=x", "Pods are ready")
    expect_refusal(UPGRADE + "image=x,size=1", "have not retired")
    [force] = re.findall(r"force=\d+", attempt(UPGRADE + "image=x").stderr)
    run(f"helm upgrade db packaging/helm/concur --reuse-values --set image=x,{force}")
    run("kubectl wait statefulset/db --for jsonpath={.status.updatedReplicas}=1 --timeout 3m")

    # The controller awaits db-2, which needs a quorum. Without a partition, db-0 would return with the wrong image.
    run("kubectl delete pod db-0; kubectl wait statefulset/db --for jsonpath={.status.readyReplicas}=3 --timeout 3m")
    expect_refusal(UPGRADE + "size=1", "force covers one upgrade")
    run(UPGRADE + "image=x")
    workload.verify("reinstallation", 3)


def check_backup(workload):
    workload.stopped.set()
    workload.thread.join()
    control_plane.create(f"{CORE}/persistentvolumeclaims", "backups", spec={"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}})
    manual("operator add", "generic db-backup", "backup.claim", "create job")
    run("kubectl wait job/first-backup --for condition=Complete --timeout 3m")
    [os.environ["BACKUP"]] = re.findall(r"(\S+) is complete", run("cat logs/first-backup-*"))

    for zone in set(control_plane.MACHINE_ZONES.values()):
        concur(f"region add {zone} --jurisdiction eu")
    concur("region add us-east-1")
    concur("namespace create restricted --jurisdiction eu")
    run(UPGRADE + "backup.region=us-east-1; kubectl create job skipping --from=cronjob/db-backup")
    run("kubectl wait job/skipping --for condition=Failed --timeout 3m; grep restricted logs/skipping-*")

    uninstall()
    manual("install db2", "upgrade db2")
    workload.verify("restore", 3, "db2")


def check_wrong_restore_path(workload):
    uninstall("db2")
    assert not kubelet.restarts, kubelet.restarts
    claims = install_wrongly("db3", "image=x,tls.mode=certManager,restore.claim=backups,restore.path=missing")
    wait_for("a log that names the path", lambda: attempt("grep /backups/missing logs/db3-*").returncode == 0, 1)

    correction = "helm upgrade db3 packaging/helm/concur --wait --reuse-values --set restore.path=$BACKUP"
    [advice] = re.findall(r"`(kubectl .*)`", attempt(correction).stderr)
    run(advice)
    kubelet.restarts.clear()
    run(correction)

    assert claim_ids() == claims
    workload.verify("corrected restore", 3, "db3")


def main():
    os.symlink(sandbox.REPOSITORY / "packaging", "packaging")
    os.environ.update(IMAGE="concur:1", NEW_IMAGE="concur:2", PASSWORD="root-secret", BACKUP_PASSWORD="backup-secret")
    control_plane.start(kubelet.sync_pods)
    validate_objects()
    check_wrong_image()
    install()
    workload = Workload()
    workload.verify("installation", 3)
    manual("concur status", "$NEW_IMAGE")
    workload.verify("upgrade", 3)
    for check in (check_disruptions, check_scaling, check_apply, check_reinstallation, check_backup, check_wrong_restore_path):
        check(workload)
    trial = "helm install trial packaging/helm/concur --wait --set image=x,tls.mode=none,size=1,regionLabel=,spread.machines=false,spread.zones=false"
    expect_refusal(trial, "needs rootPasswordSecret")
    run(trial + ",allowOpenCluster=true")
    run(in_pod("trial-0", "concur put hello world"))
    assert not unused_commands, unused_commands
    assert not kubelet.restarts, kubelet.restarts


if len(sys.argv) != 3:
    sys.exit(__doc__)
sandbox.enter(*sys.argv[1:])
try:
    main()
except BaseException:
    sandbox.print_logs()
    print(attempt("tail -n 3 kube-*.log; kubectl get pods,pvc; kubectl get events --field-selector type=Warning").stdout)
    print({name: pod.probe_reply for name, pod in kubelet.pods.items()})
    raise
