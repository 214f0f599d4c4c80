"""A stand-in for the kubelet. It runs each scheduled Pod's command on a new sandbox host, probes it and reports its status."""

import base64
import os
import re
import threading
import time
import urllib.error
import urllib.request

import sandbox
import testkit
from control_plane import CORE, api, claim_directory, in_background, list_objects

MISSING_IMAGE = "concur:missing"
# OpenShift gives such ids to a Pod that names none.
ASSIGNED_IDS = {"runAsUser": 1000680000, "runAsGroup": 0, "fsGroup": 1000680000}

pods = {}
# The Pods that do not start, as if their image could not be pulled.
held_back = set()
# Exits and failed liveness probes, after which a real kubelet would restart the container.
restarts = []


def sync_pods():
    for name, pod in list_objects(f"{CORE}/pods").items():
        if "nodeName" in pod["spec"]:
            if name not in held_back and (name not in pods or pods[name].uid != pod["metadata"]["uid"]):
                pods[name] = Pod(pod)
                in_background(pods[name].run)
            if "deletionTimestamp" in pod["metadata"]:
                pods[name].deleted.set()


def secret(name):
    data = testkit.wait_for(f"the Secret {name}", lambda: api("GET", f"{CORE}/secrets/{name}").get("data"))
    return {key: base64.b64decode(value).decode() for key, value in data.items()}


class Pod:
    def __init__(self, pod):
        self.metadata, self.spec = pod["metadata"], pod["spec"]
        self.name, self.uid, [self.container] = self.metadata["name"], self.metadata["uid"], self.spec["containers"]
        self.deleted, self.status, self.probe_reply = threading.Event(), None, ""

    def run(self):
        if self.container["image"] == MISSING_IMAGE:
            self.deleted.wait()
        else:
            self.run_container()
        api("DELETE", f"{CORE}/pods/{self.name}", {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}})

    def run_container(self):
        ids = ASSIGNED_IDS | self.spec["securityContext"]
        volumes = {volume["name"]: self.prepare_volume(volume) for volume in self.spec["volumes"]}
        for directory in volumes.values():
            os.chown(directory, 0, ids["fsGroup"])
            directory.chmod(0o2775)

        mounts = {mount["mountPath"]: volumes[mount["name"]] for mount in self.container["volumeMounts"]}
        self.host = sandbox.Host(self.name, mounts, "{runAsUser}:{runAsGroup}".format(**ids), ids["fsGroup"])
        self.environment = {variable["name"]: self.resolve_variable(variable) for variable in self.container.get("env", [])}
        command = [re.sub(r"\$\((\w+)\)", lambda match: self.environment[match[1]], word) for word in self.container["command"] + self.container["args"]]
        self.process = self.host.spawn(command, self.environment)
        self.report("Running", False)
        if self.spec["restartPolicy"] == "Never":
            self.report("Failed" if self.process.wait() else "Succeeded", False)
            self.deleted.wait()
        else:
            self.supervise(command)
            time.sleep(self.container["lifecycle"]["preStop"]["sleep"]["seconds"])
            self.process.terminate()
            self.process.wait(self.spec["terminationGracePeriodSeconds"])
        self.host.disconnect()

    def supervise(self, command):
        liveness, readiness = self.container["livenessProbe"], self.container["readinessProbe"]
        last_live, failures = time.monotonic(), readiness["failureThreshold"]
        while not self.deleted.wait(readiness["periodSeconds"]):
            if self.process.poll() is not None or time.monotonic() - last_live > liveness["periodSeconds"] * liveness["failureThreshold"]:
                restarts.append((self.name, self.process.poll()))
                self.process.kill()
                self.process.wait()
                self.process = self.host.spawn(command, self.environment)
                last_live, failures = time.monotonic(), readiness["failureThreshold"]
            if self.probe(liveness)[0]:
                last_live = time.monotonic()
            is_ready, self.probe_reply = self.probe(readiness)
            failures = 0 if is_ready else failures + 1
            self.report("Running", failures < readiness["failureThreshold"])

    def probe(self, probe):
        [port] = (port["containerPort"] for port in self.container["ports"] if port["name"] == probe["httpGet"]["port"])
        try:
            with urllib.request.urlopen(f"http://{self.host.address}:{port}{probe['httpGet']['path']}", timeout=probe["timeoutSeconds"]):
                return True, "ok"
        except urllib.error.HTTPError as error:
            return False, error.read().decode()
        except OSError as error:
            return False, str(error)

    def report(self, phase, is_ready):
        if self.status != (phase, is_ready):
            condition = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())}
            status = {"phase": phase, "podIP": self.host.address, "podIPs": [{"ip": self.host.address}], "conditions": [condition]}
            api("PATCH", f"{CORE}/pods/{self.name}/status", {"status": status})
            self.status = (phase, is_ready)

    def prepare_volume(self, volume):
        if claim := volume.get("persistentVolumeClaim"):
            return claim_directory(claim["claimName"])
        directory, files = sandbox.volume(f"{self.uid}-{volume['name']}"), {}
        if source := volume.get("configMap"):
            files = api("GET", f"{CORE}/configmaps/{source['name']}")["data"]
        elif source := volume.get("secret"):
            files = secret(source["secretName"])
            files = {item["path"]: files[item["key"]] for item in source["items"]} if "items" in source else files
        for name, text in files.items():
            (directory / name).write_text(text)
        return directory

    def resolve_variable(self, variable):
        match variable.get("valueFrom"):
            case {"secretKeyRef": {"name": name, "key": key}}:
                return secret(name)[key]
            case {"configMapKeyRef": {"name": name, "key": key}}:
                return api("GET", f"{CORE}/configmaps/{name}")["data"][key]
            case {"fieldRef": {"fieldPath": "metadata.name"}}:
                return self.name
            case {"fieldRef": {"fieldPath": label_path}}:
                return self.metadata["labels"].get(label_path.split("'")[1], "")
        return variable.get("value", "")
