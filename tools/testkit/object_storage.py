"""`ObjectStorage` runs SeaweedFS, a real S3 server, on loopback ports with static keys. It needs root, and its program in `WEED`."""

import contextlib
import json
import os
import subprocess
import tempfile
import urllib.request
from pathlib import Path

from testkit import free_port, wait_for

BUCKETS = ["backups-eu", "backups-us", "backup-cuts"]
ACTIONS_BY_USER = {
    "admin": ["Admin"],
    "writer": ["Write"],
    **{user: [f"{action}:{bucket}" for action in ("Read", "List", "Write") for bucket in (f"backups-{user}", "backup-cuts")] for user in ("eu", "us")},
}


class ObjectStorage(contextlib.ExitStack):
    """Its `directory` also has age's identities eu.key and us.key, and their recipients eu.pub and us.pub."""

    def __enter__(self) -> ObjectStorage:
        with contextlib.ExitStack() as resources:
            self.directory = Path(resources.enter_context(tempfile.TemporaryDirectory(prefix="concur-buckets-")))
            for name in ("eu", "us"):
                subprocess.run(f"age-keygen | tee {name}.key | age-keygen -y > {name}.pub", shell=True, cwd=self.directory, check=True, capture_output=True)

            self._process = resources.enter_context(self._spawn())
            resources.callback(self._process.kill)
            wait_for("SeaweedFS to serve", self._create_buckets, interval_seconds=0.2)
            self.push(resources.pop_all())
        return self

    def variables(self, user: str = "admin") -> dict[str, str]:
        endpoint = {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{self.ports['s3']}", "AWS_ALLOW_HTTP": "true", "AWS_REGION": "us-east-1"}
        return endpoint | {"AWS_ACCESS_KEY_ID": user, "AWS_SECRET_ACCESS_KEY": f"secret-of-{user}"}

    def request(self, method: str, url: str, body: bytes | None = None) -> bytes:
        """Reaches an `s3://` URL through the filer, which needs no signature."""
        return self._call("filer", method, f"/buckets/{url.removeprefix('s3://')}", body)

    def names(self, url: str) -> list[str]:
        return [Path(entry["FullPath"]).name for entry in json.loads(self.request("GET", f"{url}/"))["Entries"] or []]

    def _call(self, service: str, method: str, path: str, body: bytes | None = None) -> bytes:
        request = urllib.request.Request(f"http://127.0.0.1:{self.ports[service]}{path}", body, {"Accept": "application/json"}, method=method)
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60) as response:
            return bytes(response.read())

    def _spawn(self) -> subprocess.Popen[bytes]:
        identities = [
            {"name": user, "actions": actions, "credentials": [{"accessKey": user, "secretKey": f"secret-of-{user}"}]}
            for user, actions in ACTIONS_BY_USER.items()
        ]
        (self.directory / "s3.json").write_text(json.dumps({"identities": identities}))

        self.ports = {service: free_port() for service in ("master", "volume", "filer", "s3")}
        flags = "-ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -s3 -s3.config=s3.json -s3.port.iceberg=0 -dir=."
        flags += " -master.volumeSizeLimitMB=1024 -volume.max=64"
        flags += "".join(f" -{service}.port={port} -{service}.port.grpc={free_port()}" for service, port in self.ports.items())

        # It names sockets in /tmp after its ports, which servers in other network namespaces may also have. The mount may hide the program.
        script = f'exec 3< "$WEED"; mount --bind . /tmp; cd /tmp; exec /proc/self/fd/3 -logtostderr server {flags} > weed.log 2>&1'
        environment = {name: os.environ[name] for name in ("PATH", "WEED")}
        return subprocess.Popen(["unshare", "--mount", "sh", "-ec", script], cwd=self.directory, env=environment)

    def _create_buckets(self) -> bool:
        assert self._process.poll() is None, (self.directory / "weed.log").read_text()
        with contextlib.suppress(OSError):
            self._call("s3", "GET", "/status")
            for bucket in BUCKETS:
                self.request("PUT", f"s3://{bucket}/ready", b"ready")
            return True
        return False
