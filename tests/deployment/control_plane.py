"""Kubernetes' real API server, controller manager and scheduler inside the sandbox, with stand-ins for volumes, DNS and cert-manager."""

import base64
import functools
import http.client
import json
import os
import ssl
import subprocess
import threading
import time
import traceback
from pathlib import Path

import sandbox
import testkit
from sandbox import attempt, run

CORE = "/api/v1/namespaces/default"
ZONE = "topology.kubernetes.io/zone"
MACHINE_ZONES = {f"machine-{i}": f"eu-west-1{'abc'[i % 3]}" for i in range(6)}
CONTROLLERS = "cronjob,disruption,endpointslice,garbagecollector,job,persistentvolume-binder,pvc-protection,serviceaccount,statefulset"
CUSTOM_KINDS = {"cert-manager.io": ["Certificate", "Issuer"], "monitoring.coreos.com": ["ServiceMonitor", "PrometheusRule"]}


@functools.cache
def _tls():
    return ssl.create_default_context(cafile="apiserver/apiserver.crt")


@functools.cache
def _connection(_thread):
    return http.client.HTTPSConnection("127.0.0.1", 6443, context=_tls(), timeout=120)


def api(method, path, body=None):
    """Returns the object, or the `Status` of a failure."""
    connection = _connection(threading.current_thread())
    headers = {"Authorization": "Bearer secret", "Content-Type": "application/merge-patch+json" if method == "PATCH" else "application/json"}
    try:
        connection.request(method, path, body and json.dumps(body), headers)
        return json.load(connection.getresponse())
    except (ConnectionError, ssl.SSLError):
        # The server closes idle connections.
        connection.close()
        connection.request(method, path, body and json.dumps(body), headers)
        return json.load(connection.getresponse())


def create(path, name, metadata=None, **fields):
    result = api("POST", path, {"metadata": {"name": name, **(metadata or {})}, **fields})
    assert result["kind"] != "Status" or result["reason"] == "AlreadyExists", result


def list_objects(path):
    listing = testkit.wait_for(path, lambda: (reply := api("GET", path))["kind"] != "Status" and reply)
    return {item["metadata"]["name"]: item for item in listing["items"]}


def in_background(function):
    """Runs `function` on a thread. An exception ends the test."""

    def guarded():
        try:
            function()
        except BaseException:
            traceback.print_exc()
            os._exit(1)

    thread = threading.Thread(target=guarded, daemon=True)
    thread.start()
    return thread


def start(sync_pods):
    def spawn(command):
        subprocess.Popen(f"exec {command} > {command.split()[0]}.log 2>&1", shell=True)

    run("openssl genrsa -out accounts.key 2048; echo secret,admin,admin,system:masters > tokens.csv")
    spawn("concur serve --name control-plane")
    spawn(
        "kube-apiserver --bind-address 127.0.0.1 --advertise-address 10.244.0.1 --etcd-servers http://127.0.0.1:2379 --cert-dir apiserver"
        " --token-auth-file tokens.csv --service-cluster-ip-range 10.0.0.0/24 --service-account-issuer https://127.0.0.1:6443"
        " --service-account-key-file accounts.key --service-account-signing-key-file accounts.key --endpoint-reconciler-type none"
        " --disable-admission-plugins TaintNodesByCondition --feature-gates PodTopologyLabelsAdmission=true"
    )
    run("""kubectl config set-cluster test --server https://127.0.0.1:6443 --certificate-authority apiserver/apiserver.crt
        kubectl config set-credentials test --token secret; kubectl config set-context test --cluster test --user test; kubectl config use-context test""")
    testkit.wait_for("the API server", lambda: attempt("sleep 1; kubectl get --raw /readyz; kubectl get namespace default").returncode == 0)
    run("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")
    for name, zone in MACHINE_ZONES.items():
        capacity = {"cpu": "8", "memory": "16Gi", "pods": "20"}
        create("/api/v1/nodes", name, {"labels": {"kubernetes.io/hostname": name, ZONE: zone}}, status={"capacity": capacity})
    default_class = {"annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
    create("/apis/storage.k8s.io/v1/storageclasses", "folders", default_class, provisioner="test/folders", volumeBindingMode="WaitForFirstConsumer")
    any_object = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    versions = [{"name": "v1", "served": True, "storage": True, "schema": any_object}]
    for group, kinds in CUSTOM_KINDS.items():
        for kind in kinds:
            spec = {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": f"{kind.lower()}s"}, "versions": versions}
            create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", f"{kind.lower()}s.{group}", spec=spec)
    run("kubectl wait --for condition=Established --timeout 3m crd --all")
    common = "--kubeconfig .kube/config --secure-port 0 --leader-elect=false"
    spawn(f"kube-controller-manager {common} --controllers {CONTROLLERS} --pvclaimbinder-sync-period 2s --flex-volume-plugin-dir plugins")
    spawn(f"kube-scheduler {common}")

    def reconcile():
        while True:
            for step in (provision_volumes, issue_certificates, publish_names, sync_pods):
                step()
            time.sleep(0.5)

    in_background(reconcile)


def provision_volumes():
    """Like a cloud's disk, a volume for one writer stays in the zone of its first Pod."""
    for name, claim in list_objects(f"{CORE}/persistentvolumeclaims").items():
        metadata, spec = claim["metadata"], claim["spec"]
        machine = metadata.get("annotations", {}).get("volume.kubernetes.io/selected-node")
        if machine and "volumeName" not in spec:
            volume = {"accessModes": spec["accessModes"], "capacity": spec["resources"]["requests"], "storageClassName": "folders"}
            volume["claimRef"] = {"namespace": "default", "name": name, "uid": metadata["uid"]}
            volume["hostPath"] = {"path": str(sandbox.volume(metadata["uid"]))}
            if spec["accessModes"] == ["ReadWriteOnce"]:
                in_zone = {"key": ZONE, "operator": "In", "values": [MACHINE_ZONES[machine]]}
                volume["nodeAffinity"] = {"required": {"nodeSelectorTerms": [{"matchExpressions": [in_zone]}]}}
            create("/api/v1/persistentvolumes", metadata["uid"], spec=volume)


def claim_directory(name):
    return sandbox.volume(api("GET", f"{CORE}/persistentvolumeclaims/{name}")["spec"]["volumeName"])


def issue_certificates():
    """Writes each Certificate's Secret, and keeps its files as SECRET.crt and SECRET.key."""
    group = "/apis/cert-manager.io/v1/namespaces/default"
    for certificate in list_objects(f"{group}/certificates").values():
        spec = certificate["spec"]
        name = spec["secretName"]
        if Path(f"{name}.crt").exists() or not (issuer := api("GET", f"{group}/issuers/{spec['issuerRef']['name']}").get("spec")):
            continue
        ca = name if "selfSigned" in issuer else issuer["ca"]["secretName"]
        command = f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key -out {name}.crt"
        if spec.get("isCA"):
            run(f"{command} -subj /CN={spec['commonName']} -addext keyUsage=critical,keyCertSign")
        elif Path(f"{ca}.crt").exists():
            names = ",".join(f"DNS:{host}" for host in spec["dnsNames"])
            usages = ",".join(usage.replace(" auth", "Auth") for usage in spec["usages"] if usage.endswith(" auth"))
            extensions = f"-addext basicConstraints=CA:FALSE -addext 'subjectAltName=critical,{names}' -addext extendedKeyUsage={usages}"
            run(f"{command} -subj / -CA {ca}.crt -CAkey {ca}.key {extensions}")
        else:
            continue
        files = {"tls.crt": f"{name}.crt", "tls.key": f"{name}.key", "ca.crt": f"{ca}.crt"}
        create(f"{CORE}/secrets", name, data={key: base64.b64encode(Path(file).read_bytes()).decode() for key, file in files.items()})


def ready_endpoints():
    """Each Service's name, with the address and the host name of each of its ready endpoints."""
    for endpoint_slice in list_objects("/apis/discovery.k8s.io/v1/namespaces/default/endpointslices").values():
        for endpoint in endpoint_slice["endpoints"] or []:
            if endpoint["conditions"]["ready"]:
                yield endpoint_slice["metadata"]["labels"]["kubernetes.io/service-name"], endpoint["addresses"][0], endpoint.get("hostname")


def publish_names():
    sandbox.set_names((address, f"{host}.{service}.default.svc") for service, address, host in ready_endpoints() if host)
