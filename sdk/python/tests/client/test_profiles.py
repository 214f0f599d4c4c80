"""Reading client profiles. `test_apply.py` connects with one."""

import json
import traceback

import pytest
from client_support import ROOT
from concurdb import Profile

VECTORS = json.loads((ROOT / "tests/sdk/profiles.json").read_text())


def read(path):
    profile = Profile.load(path)
    assert "hunter2" not in repr(profile)
    user, password, _ = profile._resolve(None, None, None)
    login = {} if user is None else {"user": user, "password": password}
    return {"endpoints": list(profile.endpoints), **login}


@pytest.mark.parametrize("vector", VECTORS, ids=lambda vector: vector["name"])
def test_shared_vector_gives_its_options_or_error(vector, tmp_path):
    (tmp_path / "client.toml").write_bytes(vector["profile"].encode())
    if "password_file" in vector:
        (tmp_path / "password").write_bytes(vector["password_file"].encode())

    if "expected" in vector:
        assert read(tmp_path / "client.toml") == vector["expected"]
        return
    with pytest.raises(ValueError, match="^client profile .*client.toml: ") as failure:
        read(tmp_path / "client.toml")
    assert vector["error"] in str(failure.value).replace(str(tmp_path), "DIRECTORY")
    assert "hunter2" not in "".join(traceback.format_exception(failure.value))
