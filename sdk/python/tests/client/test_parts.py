"""Replays the shared vectors for a function's part. tests/sdk/README.md explains their format."""

import json

import pytest
from client_support import ROOT
from concurdb import Delete, Put
from concurdb._client.function_scope import FunctionScope
from concurdb._client.tracked_part import is_private_lease

VECTORS = json.loads((ROOT / "tests/sdk/parts.json").read_text())


class Discard(Exception):
    """Keeps the function's writes from being committed."""


def test_private_leases_are_recognised():
    assert all(is_private_lease(int(lease)) for lease in VECTORS["private_leases"])
    assert not any(is_private_lease(int(lease)) for lease in VECTORS["ordinary_leases"])


@pytest.mark.parametrize("vector", VECTORS["functions"], ids=lambda vector: vector["name"])
def test_function_has_the_expected_part(direct, vector):
    def function(txn):
        for step in vector["steps"]:
            match step:
                case ["put", key, ttl]:
                    txn.put(key, "", ttl=ttl or None)
                case ["delete", key]:
                    txn.delete(key)
                case ["range", key, end, limit]:
                    txn.range(key, end or None, limit=limit)
                case _:
                    pytest.fail(f"unknown step {step}")

        parts = txn._inner._run.parts
        [(store, part)] = parts.items()
        ttls = {each["operation"]: each["ttl_s"] for each in part.to_guard().get("ttls", ())}
        operations = enumerate(part.to_txn().success)
        assert {step.key.decode(): ttls.pop(index, 0) if isinstance(step, Put) else None for index, step in operations} == vector["writes"]
        assert not ttls

        scope = FunctionScope(parts, {})
        assert all(scope.has_read(store, [Delete(key, end=end or None)]) for key, end in vector["invalidated_by"])
        assert not any(scope.has_read(store, [Delete(key, end=end or None)]) for key, end in vector["unaffected_by"])
        raise Discard

    direct.txn(success=[Put(key, "") for key in "abcd"])
    with pytest.raises(Discard):
        direct.run(function)
