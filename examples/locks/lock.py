"""Holds the lock `report`, whose lease is renewed in the background.

usage: python3 lock.py HOST:PORT     (needs `pip install ./sdk/python`)
"""

import sys

import concurdb

with concurdb.connect(sys.argv[1]) as cluster:
    store = cluster.namespace("default")
    with store.lock("report", ttl=10, lock_delay=5) as lock:
        # Send the token or the sequencer with each request. The resource compares the token, or makes this call.
        if not store.check(lock.sequencer):
            sys.exit("the lock was lost")
        print(f"held with token {lock.token}")
