"""Holds the lock `report` through gRPC, with stubs generated from lock.proto at run time.

usage: python3 lock.py HOST:PORT     (needs `pip install grpcio-tools`)
"""

import sys
from pathlib import Path

import grpc

TTL_S = 10

sys.path.append(str(Path(__file__).resolve().parents[2] / "crates/concur-proto/proto"))
messages, services = grpc.protos_and_services("concur/lock.proto")

with grpc.insecure_channel(sys.argv[1], options=[("grpc.enable_http_proxy", 0)]) as channel:
    locks = services.LocksStub(channel)
    session = messages.SessionRequest(lease=locks.OpenSession(messages.OpenSessionRequest(ttl_s=TTL_S, lock_delay_s=5)).lease)
    try:
        acquisition = locks.Acquire.future(messages.AcquireRequest(name="report", lease=session.lease))
        while True:
            try:
                lock = acquisition.result(timeout=TTL_S / 3)
                break
            except grpc.FutureTimeoutError:
                # A waiter renews its session, as a holder does.
                locks.KeepAlive(session)
        # Send the token or the sequencer with each request. The resource compares the token, or makes this call.
        if not locks.Check(messages.CheckRequest(sequencer=lock.sequencer)).held:
            sys.exit("the lock was lost")
        print(f"held with token {lock.token.epoch}.{lock.token.revision}")
    finally:
        locks.CloseSession(session)
