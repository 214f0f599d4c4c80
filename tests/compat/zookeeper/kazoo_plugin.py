"""A pytest plugin that gives kazoo's own tests an `Ensemble` instead of the cluster that they would start."""

import importlib
import os
import sys
import types

from ensemble import Ensemble

from testkit import issue_certificate

# The credentials that kazoo's tests present.
SUPER_DIGEST = "super:D/InIHSb7yEEbrWz8b9l71RjZJU="
JAAS_FILE = 'Server { org.apache.zookeeper.server.auth.DigestLoginModule required user_super="super_secret" user_jaasuser="jaas_password"; };'


class KazooEnsemble(Ensemble):
    """An ensemble with a TLS port, reconfiguration and a super user."""

    def __init__(self, uses_sasl: bool) -> None:
        config_lines = ["reconfigEnabled=true", "serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory"]
        super().__init__(config_lines, [f"-Dzookeeper.DigestAuthenticationProvider.superDigest={SUPER_DIGEST}"])
        self.uses_sasl = uses_sasl
        issue_certificate(self.directory, "ca")
        for name in ("server", "client"):
            issue_certificate(self.directory, name, issuer="ca")
        (self.directory / "keys.pem").write_bytes(self.read("server.key") + self.read("server.pem"))
        (self.directory / "jaas.conf").write_text(JAAS_FILE)
        for server in self.servers:
            server.config_lines += [f"secureClientPort={server.secure_client_port}", "secureClientPortAddress=127.0.0.1"]
            server.config_lines += [f"ssl.keyStore.location={self.directory}/keys.pem", "ssl.keyStore.type=PEM"]
            server.config_lines += [f"ssl.trustStore.location={self.directory}/ca.pem", "ssl.trustStore.type=PEM"]
            if uses_sasl:
                server.config_lines.append("authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider")
                server.arguments.append(f"-Djava.security.auth.login.config={self.directory}/jaas.conf")

    def read(self, name: str) -> bytes:
        return (self.directory / name).read_bytes()

    def get_ssl_client_configuration(self) -> dict[str, bytes]:
        return {"client_key": self.read("client.key"), "client_cert": self.read("client.pem"), "ca_cert": self.read("ca.pem")}


current: list[KazooEnsemble] = []


def get_ensemble() -> KazooEnsemble:
    uses_sasl = os.environ.get("ZOOKEEPER_JAAS_AUTH") == "digest"
    if current and current[0].uses_sasl != uses_sasl:
        current.pop().terminate()
    if not current:
        current.append(KazooEnsemble(uses_sasl))
    return current[0]


def pytest_configure() -> None:
    # The replaced module starts ZooKeeper, and needs libraries for Java key stores.
    launcher = types.ModuleType("kazoo.testing.common")
    launcher.__dict__["ZookeeperCluster"] = KazooEnsemble
    sys.modules[launcher.__name__] = launcher
    importlib.import_module("kazoo.testing.harness").__dict__["get_global_cluster"] = get_ensemble
