"""A shop whose customers live in the EU or the US. docs/build/shop.md explains it step by step.

    index/name/NAME               the id of the customer with this name
    index/{ID}/account            the name, and every region in which the customer has lived
    REGION/{ID}/balance           the customer's data, in the present region
    REGION/{ID}/session/SECRET
    REGION/{ID}/transfer/REQUEST
"""

import contextlib
import json
import secrets
from dataclasses import asdict, dataclass, field
from datetime import timedelta
from typing import Any

import concurdb
from concurdb import Transaction

REGIONS = ("eu", "us")
WELCOME_CREDIT = 100
SESSION_SECONDS = 30 * 60
RETRY_SECONDS = 24 * 60 * 60

# A receipt's id with its `key` or `prefix`, and perhaps `history_only`, as `concur erase --from` reads it.
ErasureOrder = dict[str, Any]


class ShopError(Exception):
    """The shop refuses a request."""


@dataclass
class Account:
    id: str
    name: str
    # The last one is the present region.
    regions: list[str]
    # Empty until the account is closed.
    erasure_orders: list[ErasureOrder] = field(default_factory=list)

    @property
    def home(self) -> str:
        return prefix(self.regions[-1], self.id)


class Shop:
    def __init__(self, keys: concurdb.Keyspace, erase_within: timedelta = timedelta(days=1)) -> None:
        self.keys = keys
        self.erase_within = erase_within

    def sign_up(self, name: str, region: str) -> str:
        """Returns the new customer's id."""
        account = Account(secrets.token_hex(8), name, [check_region(region)])

        def create(txn: Transaction) -> None:
            if txn.get(name_key(name)) is not None:
                raise ShopError("the name is taken")
            txn.put(name_key(name), account.id)
            txn.put(account.home + "balance", str(WELCOME_CREDIT))
            save_account(txn, account)

        self.keys.run(create)
        return account.id

    def log_in(self, customer: str, seconds: int = SESSION_SECONDS) -> str:
        """Returns the secret of a new session."""
        secret = secrets.token_hex(16)

        def create(txn: Transaction) -> None:
            txn.put(find_home(txn, customer) + f"session/{secret}", "", ttl=seconds)

        self.keys.run(create)
        return secret

    def is_logged_in(self, customer: str, secret: str) -> bool:
        def check(txn: Transaction) -> bool:
            return txn.get(find_home(txn, customer) + f"session/{secret}") is not None

        return self.keys.run(check)

    def transfer(self, payer: str, payee: str, amount: int, request: str) -> None:
        """Pays once, however often the same `request` is repeated within a day."""
        if amount <= 0:
            raise ShopError("the amount must be positive")

        def pay(txn: Transaction) -> None:
            source, target = find_home(txn, payer), find_home(txn, payee)
            if txn.get(source + f"transfer/{request}") is not None:
                return
            txn.put(source + f"transfer/{request}", str(amount), ttl=RETRY_SECONDS)
            add_to_balance(txn, source, -amount)
            add_to_balance(txn, target, amount)

        self.keys.run(pay)

    def move(self, customer: str, region: str) -> list[ErasureOrder]:
        """Moves a customer's data, and returns the orders that purge its traces. After an error, repeat it."""
        check_region(region)

        def relocate(txn: Transaction) -> Account:
            account = load_open_account(txn, customer)
            if account.regions[-1] != region:
                txn.move(account.home, prefix(region, customer))
                account.regions.append(region)
                save_account(txn, account)
            return account

        account = self.keys.run(relocate)
        former_homes = [prefix(former, customer) for former in set(account.regions) - {region}]
        return [{"receipt": concurdb.new_receipt(), "prefix": home, "history_only": True} for home in former_homes]

    def export(self, customer: str) -> dict[str, str]:
        """Returns a customer's data at one instant, without the sessions' secrets."""

        def read(txn: Transaction) -> dict[str, str]:
            account = load_open_account(txn, customer)
            data = {"name": account.name, "regions": ", ".join(account.regions)}
            for key, value in txn.range(prefix=account.home).items():
                data[key.decode().removeprefix(account.home)] = value.decode()
            return {name: value for name, value in data.items() if not name.startswith("session/")}

        return self.keys.run(read)

    def close_account(self, customer: str) -> list[ErasureOrder]:
        """Ends all writes for a customer, and returns the orders to keep and pass to `erase`."""

        def close(txn: Transaction) -> list[ErasureOrder]:
            account = load_account(txn, customer)
            if not account.erasure_orders:
                targets = [{"prefix": prefix(region, customer)} for region in sorted(set(account.regions))]
                targets += [{"key": name_key(account.name)}, {"key": account_key(customer)}]
                account.erasure_orders = [{"receipt": concurdb.new_receipt(), **each} for each in targets]
                save_account(txn, account)
            return account.erasure_orders

        return self.keys.run(close)

    def erase(self, orders: list[ErasureOrder]) -> list[concurdb.Erasure]:
        """Carries out the orders of `move` and `close_account`, as an `admin`. After an error, repeat it."""
        erasures = []
        for order in orders:
            key, home, receipt = order.get("key"), order.get("prefix"), order["receipt"]
            history_only = order.get("history_only", False)
            # A region that the customer has left may have no key any more. Its files are cleaned under the receipt all the same.
            with contextlib.suppress(concurdb.NothingErased):
                erasure = self.keys.erase(key, prefix=home, receipt=receipt, within=self.erase_within, history_only=history_only)
                erasures.append(erasure)
        return erasures


def prefix(region: str, customer: str) -> str:
    # The braces keep a customer's keys in one shard.
    return f"{region}/{{{customer}}}/"


def name_key(name: str) -> str:
    return f"index/name/{name}"


def account_key(customer: str) -> str:
    return f"index/{{{customer}}}/account"


def check_region(region: str) -> str:
    if region not in REGIONS:
        raise ShopError(f"the region must be one of {', '.join(REGIONS)}")
    return region


def load_account(txn: Transaction, customer: str) -> Account:
    if (value := txn.get(account_key(customer))) is None:
        raise ShopError("there is no such customer")
    return Account(**json.loads(value))


def load_open_account(txn: Transaction, customer: str) -> Account:
    account = load_account(txn, customer)
    if account.erasure_orders:
        raise ShopError("the account is closed")
    return account


def save_account(txn: Transaction, account: Account) -> None:
    txn.put(account_key(account.id), json.dumps(asdict(account)))


def find_home(txn: Transaction, customer: str) -> str:
    return load_open_account(txn, customer).home


def add_to_balance(txn: Transaction, home: str, amount: int) -> None:
    balance = int(txn.get(home + "balance") or 0) + amount
    if balance < 0:
        raise ShopError("the balance is too low")
    txn.put(home + "balance", str(balance))
