#!/usr/bin/env python3
"""Runs two Kafka brokers on Concur through the loss of each member, a switch of strategy and the loss of Kafka's controller.

    kafka.py CONCUR TOOLS_DIR
"""

import atexit
import os
import signal
import subprocess
import sys

from ensemble import HERE, Ensemble

from testkit import Checks, free_port, wait_for

RECORDS_PER_ROUND = 100


class Broker:
    def __init__(self, broker_id: int, java: list[str], ensemble: Ensemble) -> None:
        self.address = f"127.0.0.1:{free_port()}"
        self.log, config = (ensemble.directory / f"broker-{broker_id}.{extension}" for extension in ("log", "properties"))
        settings = [f"broker.id={broker_id}", f"listeners=PLAINTEXT://{self.address}", f"zookeeper.connect={ensemble.addresses}/kafka"]
        config.write_text("\n".join([*settings, f"log.dirs={ensemble.directory}/broker-{broker_id}", "log.cleaner.enable=false"]))
        with open(self.log, "w") as log:
            self.process = subprocess.Popen([*java, "kafka.Kafka", config], stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        atexit.register(self.process.kill)

    def has_started(self) -> bool:
        if self.process.poll() is not None:
            sys.exit(f"FAILED: a broker exited\n{self.log.read_text()[-3000:]}")
        return "] started" in self.log.read_text()


def main(concur: str, tools: str) -> None:
    os.environ["CONCUR"] = concur
    java = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx512m", "-cp", f"{tools}/kafka/*"]
    ensemble, checks = Ensemble(), Checks()
    admin_addresses = [f"127.0.0.1:{free_port()}" for _ in ensemble]
    for server, address in zip(ensemble, admin_addresses, strict=True):
        server.arguments += ["--native-address", address]
    ensemble.start()
    brokers = [Broker(broker_id, java, ensemble) for broker_id in (0, 1)]
    wait_for("the brokers to start", lambda: all(broker.has_started() for broker in brokers))
    command = [*java, "-Dorg.slf4j.simpleLogger.defaultLogLevel=error", str(HERE / "kafka/Round.java")]
    client = subprocess.Popen([*command, ",".join(broker.address for broker in brokers)], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    atexit.register(client.kill)
    controllers: list[int] = []

    def run_round(situation: str, replicas: int = 2) -> None:
        assert client.stdin and client.stdout
        print(f"topic-{len(controllers)} {replicas}", file=client.stdin, flush=True)
        record_count, controller = map(int, client.stdout.readline().split() or sys.exit(f"FAILED: the client exited {situation}"))
        controllers.append(controller)
        checks.expect_eq(f"records {situation}", len(controllers) * RECORDS_PER_ROUND, record_count)

    run_round("with all members")
    for server in ensemble:
        server.stop(signal.SIGKILL)
        run_round(f"without member {server.server_id}")
        server.run()
        server.wait_until_serving()
    subprocess.run([concur, "strategy", "switch", "multipaxos", "--namespace", "zookeeper", "--endpoints", ",".join(admin_addresses)], check=True)
    run_round("after the switch")
    # Kafka elects another controller when the session of the first expires.
    checks.expect_eq("controllers while the brokers run", 1, len(set(controllers)))
    checks.expect("no session expired", all("Session expired" not in broker.log.read_text() for broker in brokers))
    brokers.pop(controllers[0]).process.kill()
    wait_for("a new controller", lambda: "successfully elected as the controller" in brokers[0].log.read_text())
    run_round("after the loss of the controller", replicas=1)
    checks.expect("the controller changed", controllers[-1] != controllers[0])
    checks.finish()


if __name__ == "__main__":
    main(*sys.argv[1:])
