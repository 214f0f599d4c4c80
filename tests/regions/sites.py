"""The layout of the tests of two regions: two nodes in each region of Japan, and one in Korea."""

import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tools/testkit"))
from testkit import wait_for

REGIONS = {"tokyo": ["east1", "east2"], "osaka": ["west1", "west2"]}
UNPROTECTED_CAUSES = ("tie_break_unready", "region_lost")
THIRD_SITE = "third"
# The hold-down doubles with each loss. Its first two periods fit into this time.
FAILBACK_SECONDS_MAX = 30
NODES = {node: region for region, nodes in REGIONS.items() for node in nodes} | {THIRD_SITE: "seoul"}


def create_namespace(cluster, name, flags=""):
    cluster.run(f"namespace create {name} --regions {','.join(REGIONS)} --survive either-region {flags}")


def wait_until_protected(cluster):
    """Waits until every node answers, and `concur status` no longer warns of any namespace's protection. Ends a long hold-down as an operator would."""
    promote_at = time.monotonic() + FAILBACK_SECONDS_MAX

    def is_protected():
        if time.monotonic() > promote_at:
            promote_learners(cluster)
        result = cluster.attempt("status -o json")
        return result.returncode == 0 and not any(cause in result.stdout for cause in UNPROTECTED_CAUSES)

    wait_for("the namespaces to be protected", is_protected, interval_seconds=0.2)


def promote_learners(cluster):
    for namespace in cluster.query("namespace list"):
        for learner in namespace["learners"]:
            cluster.attempt(f"member promote {learner} --namespace {namespace['name']}")


def wait_until_degraded(cluster, names, survivors):
    """Waits until the directory lists three voters for each namespace, so that its pair needs no grant."""

    def count_voters(name):
        return len(cluster.query(f"namespace describe {name}", node=survivors[0])["voters"])

    wait_for("a silent voter to be demoted", lambda: all(count_voters(name) == 3 for name in names), interval_seconds=0.2)
