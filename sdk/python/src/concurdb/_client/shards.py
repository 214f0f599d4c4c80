"""`Shards` keeps a keyspace's routes, and opens each shard at its first use."""

from binascii import a2b_base64
from collections.abc import Collection, Sequence

from .errors import Rejected
from .location import ClusterRouter, MemberRouter
from .messages import Span
from .parallel import in_parallel
from .router import LOGINS_MAX, Request
from .routes import RouteMap
from .runtime import now
from .status import Code
from .store import Store


class Shards:
    def __init__(self, cluster: ClusterRouter, keyspace: str) -> None:
        self._cluster, self.context, self.keyspace, self.routes = cluster, cluster.context, keyspace, RouteMap({})
        self._stores: dict[str, Store] = {}

    async def refresh(self) -> RouteMap:
        reply = await self._cluster.call(Request("concur/keyspace/locate", {"keyspace": self.keyspace}, is_anonymous=True, referral_code=Code.NOT_FOUND))
        listed = reply.message.get("routes", ())
        self.routes = routes = RouteMap({a2b_base64(route.get("prefix", "")): [shard["namespace"] for shard in route["shards"]] for route in listed})
        return routes

    async def split(self, spans: Sequence[Span]) -> list[dict[str, Span]]:
        """Returns the shards of each span. A single key must have a route."""
        if not all(map((routes := self.routes).covers, spans)):
            routes = await self.refresh()
            if not all(span.end or routes.covers(span) for span in spans):
                raise Rejected(f"no route of the keyspace {self.keyspace!r} has the key's prefix; see `concur keyspace show`", Code.INVALID_ARGUMENT)
        return list(map(routes.split, spans))

    async def open(self, names: Collection[str]) -> dict[str, Store]:
        if unopened := [name for name in names if name not in self._stores or self._stores[name]._router.needs_login()]:
            await in_parallel(self.context, self._open_shard, unopened, LOGINS_MAX)
        return {name: self._stores[name] for name in names}

    async def _open_shard(self, name: str) -> None:
        store = self._stores.get(name) or self._stores.setdefault(name, Store(await MemberRouter.open(self._cluster, name)))
        if store._router.needs_login():
            await store._router.log_in(0, now() + self.context.timeout)
