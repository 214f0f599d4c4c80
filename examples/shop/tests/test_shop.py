"""The shop's unit tests. Run them with `pytest examples/shop`; they need the `concur` program."""

import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from concurdb.testing import TemporaryCluster
from shop import Shop, ShopError


@pytest.fixture(scope="session")
def servers():
    with TemporaryCluster(Path(__file__).parent.parent / "system.toml") as servers:
        yield servers


@pytest.fixture
def shop(servers):
    with servers.connect(timeout=60) as cluster:
        yield Shop(cluster.keyspace("shop"))
    servers.clear()


def wait_until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def test_one_of_several_customers_gets_a_name(shop):
    with ThreadPoolExecutor() as pool:
        attempts = [pool.submit(shop.sign_up, "ada", region) for region in ("eu", "us", "eu", "us")]
    errors = [str(attempt.exception()) for attempt in attempts if attempt.exception()]
    assert errors == ["the name is taken"] * 3


def test_repeated_transfer_pays_once(shop):
    ada, bob = shop.sign_up("ada", "eu"), shop.sign_up("bob", "us")
    shop.transfer(ada, bob, 30, request="gift")
    shop.transfer(ada, bob, 30, request="gift")
    assert shop.export(ada)["balance"] == "70"
    assert shop.export(bob)["balance"] == "130"


def test_refused_transfer_leaves_no_trace(shop):
    ada, bob = shop.sign_up("ada", "eu"), shop.sign_up("bob", "us")
    with pytest.raises(ShopError, match="too low"):
        shop.transfer(ada, bob, 101, request="gift")
    assert shop.export(ada) == {"name": "ada", "regions": "eu", "balance": "100"}


def test_sessions_move_along_and_still_expire(shop):
    bob = shop.sign_up("bob", "us")
    long, short = shop.log_in(bob), shop.log_in(bob, seconds=1)
    shop.move(bob, "eu")

    assert not shop.keys.range(prefix="us/")
    assert shop.export(bob) == {"name": "bob", "regions": "us, eu", "balance": "100"}
    wait_until(lambda: not shop.is_logged_in(bob, short))
    assert shop.is_logged_in(bob, long)


def test_purge_after_a_move_spares_a_customer_who_has_moved_back(shop):
    bob = shop.sign_up("bob", "us")
    orders = shop.move(bob, "eu")
    shop.move(bob, "us")

    assert len(shop.erase(orders)) == 1
    assert shop.export(bob)["balance"] == "100"


def test_closed_account_takes_no_writes(shop):
    ada, bob = shop.sign_up("ada", "eu"), shop.sign_up("bob", "us")
    assert shop.close_account(bob) == shop.close_account(bob)
    with pytest.raises(ShopError, match="closed"):
        shop.transfer(ada, bob, 30, request="gift")


def test_erasure_covers_every_region_and_frees_the_name(shop):
    bob = shop.sign_up("bob", "us")
    shop.move(bob, "eu")
    orders = shop.close_account(bob)
    assert [order.get("prefix") for order in orders[:2]] == [f"eu/{{{bob}}}/", f"us/{{{bob}}}/"]

    shop.erase(orders)
    assert not shop.keys.range(prefix="")

    # A repetition spares the name's next owner.
    shop.sign_up("bob", "eu")
    shop.erase(orders)
    with pytest.raises(ShopError, match="taken"):
        shop.sign_up("bob", "us")
