#!/usr/bin/env python3
"""Submits each argument as a job, exactly once, through the scheduler's JSON routes. It reads `cluster.toml` in the working directory."""

import functools
import http.client
import json
import random
import sys
import time
import tomllib
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

NODES = [f"http://{member['client']}" for member in tomllib.loads(Path("cluster.toml").read_text())["members"]]
ATTEMPTS_MAX = 120
# The gRPC codes of a timeout, an overloaded node, the wrong node and an unavailable node.
TRANSIENT_CODES = (4, 8, 9, 14)


def post(url: str, body: object) -> Any:
    with urllib.request.urlopen(url, json.dumps(body).encode(), timeout=10) as response:
        return json.load(response)


@functools.cache
def find_member() -> str:
    location = post(f"{random.choice(NODES)}/v3/concur/admin/locate", {"namespace": "jobs"})
    return str(random.choice(location["members"])["client_url"])


def call(route: str, body: object) -> Any:
    """Repeats a call, unchanged, until a member of the namespace serves it."""
    for _ in range(ATTEMPTS_MAX):
        try:
            return post(f"{find_member()}/v3/concur/machine/jobs/{route}", body)
        except urllib.error.HTTPError as response:
            error = json.load(response)
            if error.get("code") not in TRANSIENT_CODES:
                sys.exit(error["message"])
        except (OSError, http.client.HTTPException):
            pass
        find_member.cache_clear()
        time.sleep(0.5)
    sys.exit("no member has responded, so the last job may or may not exist")


session = call("session", None)["session"]
for number, task in enumerate(sys.argv[1:], start=1):
    job = call(f"execute?session={session}&number={number}", {"Submit": {"task": task}})["reply"]
    print(f"job {job['id']} is {job['state']}", flush=True)
