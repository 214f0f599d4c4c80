"""`Shards` keeps a keyspace's routes, and opens each shard at its first use, and again after it was replaced."""

import contextlib
import threading
from binascii import a2b_base64
from collections.abc import Collection, Sequence

from .errors import NotFound, Rejected, Unavailable
from .lineage import Lineage
from .location import ClusterRouter, MemberRouter, removal_error
from .messages import UNBOUNDED, Span
from .parallel import in_parallel
from .router import LOGINS_MAX, Request
from .routes import RouteMap
from .runtime import PerProcess, now
from .status import Code
from .store import Store

_START_CHECK_SECONDS = 0.25


class Shards:
    def __init__(self, cluster: ClusterRouter, keyspace: str) -> None:
        self._cluster, self.context, self.keyspace, self.routes = cluster, cluster.context, keyspace, RouteMap({})
        self._lineages: dict[str, Lineage] = {}
        self._mutex = PerProcess(threading.RLock)

    async def refresh(self) -> RouteMap:
        await self._fetch()
        return self.routes

    async def _fetch(self, headers: str = "") -> bool:
        """Updates the routes, unless the node's are older. Returns whether a quorum of the directory has confirmed them."""
        request = Request("concur/keyspace/locate", {"keyspace": self.keyspace}, headers=headers, is_anonymous=True, referral_code=Code.NOT_FOUND)
        known = self.routes
        message = (await self._cluster.call(request)).message
        routes = {a2b_base64(route.get("prefix", "")): [shard["namespace"] for shard in route["shards"]] for route in message.get("routes", ())}
        version, is_confirmed = (int(message.get("history", 0)), int(message.get("version", 0))), not message.get("is_stale")

        with self._mutex.get():
            # An offline restore lowers the version.
            if version >= self.routes.version or (is_confirmed and self.routes is known):
                fetched = RouteMap(routes, version)
                if self.routes.shards and self.routes.shards.isdisjoint(fetched.shards):
                    raise removal_error(f"the keyspace {self.keyspace!r} has none of its shards left: it was removed or created again; open it again")
                self.routes = fetched
        return is_confirmed

    async def split(self, spans: Sequence[Span], *, confirmed: bool = False) -> list[dict[str, Span]]:
        """Returns the shards of each span. It must meet a route, unless it is an empty range.

        A `confirmed` result omits no route. A span beyond one route then needs the directory's quorum.
        """
        if not all(map((routes := self.routes).covers, spans)):
            is_confirmed = await self._fetch()
            if confirmed and not is_confirmed and not all(map(self.routes.covers, spans)):
                await self._fetch("concur-level: strong\r\n")
            routes = self.routes
            if not all(routes.split(span) or UNBOUNDED < span.end <= span.key for span in spans):
                raise Rejected(f"no route of the keyspace {self.keyspace!r} has the key's prefix; see `concur keyspace show`", Code.INVALID_ARGUMENT)
        return list(map(routes.split, spans))

    async def open(self, names: Collection[str]) -> dict[str, Store]:
        """Returns the shards for one call, each pinned to its latest history."""
        located = {name: self.lineage(name).located() for name in names}
        stores = {name: Store._pin(store) for name, store in located.items() if store and not store.router.needs_login()}
        if len(stores) < len(names):
            stores |= await in_parallel(self.context, self._open_shard, [name for name in names if name not in stores], LOGINS_MAX)
        return stores

    def lineage(self, name: str) -> Lineage:
        """A shard's name belongs to its route for good, so any namespace of that name is its successor."""
        return self._lineages.get(name) or self._lineages.setdefault(name, Lineage(self.context, name, lambda _: self._locate(name)))

    async def _open_shard(self, name: str) -> Store:
        deadline = now() + self.context.timeout
        store = await self.lineage(name).latest()
        if store.router.needs_login():
            await store.router.log_in(0, deadline)
        return Store._pin(store)

    async def _locate(self, name: str) -> MemberRouter:
        """Waits for a shard that its route lists before it has started."""
        deadline = now() + self.context.timeout
        while True:
            with contextlib.suppress(NotFound):
                return await MemberRouter.open(self._cluster, name)
            if name not in (await self.refresh()).shards:
                raise removal_error(f"the route of the shard {name!r} was removed")
            if now() >= deadline:
                raise Unavailable(f"the shard {name!r} has not started; see `concur keyspace show`")
            await self.context.sleep(_START_CHECK_SECONDS)
