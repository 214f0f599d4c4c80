"""`Shards` keeps a keyspace's routes, and opens each shard at its first use, and again after it was replaced. It also follows their growth."""

import contextlib
import math
import threading
from binascii import a2b_base64
from collections.abc import Awaitable, Callable, Collection, Sequence, Set

from .._error import ConcurError
from .errors import SPLIT_CAUSE, NamespaceReplaced, NotFound, Rejected, Unavailable
from .growth import ShardResult
from .lineage import Lineage
from .location import ClusterRouter, Location, MemberRouter, removal_error, split_error
from .messages import UNBOUNDED, Span
from .parallel import in_parallel
from .refresher import Refresher
from .router import Reply, Request
from .routes import RouteMap
from .runtime import PerProcess, now
from .shared_login import LOGINS_MAX, SharedLogin
from .status import Code, Json
from .store import Store

_START_CHECK_SECONDS = 0.25
# How long the locations that came with the routes serve instead of a look-up.
_LOCATION_SECONDS_MAX = 5
_STRONG_LEVEL = "concur-level: strong\r\n"


class Shards:
    def __init__(self, cluster: ClusterRouter, keyspace: str) -> None:
        self._cluster, self.context, self.keyspace, self.routes = cluster, cluster.context, keyspace, RouteMap({})
        self._lineages: dict[str, Lineage] = {}
        self._pinned_stores: dict[str, Store] = {}
        self._mutex = PerProcess(threading.RLock)
        self._login, self._refresher = SharedLogin(self.context.runtime), Refresher(self.context, self._relocate_all)
        # The latest confirmed routes' reply, with its message for each shard.
        self._located: tuple[Reply, dict[str, Json]] | None = None

    async def refresh(self) -> RouteMap:
        await self._fetch()
        return self.routes

    async def find_unknown(self, names: Set[str]) -> Set[str]:
        """Returns the names that are neither present nor former shards. Only a quorum of the directory can tell."""
        if names - self.routes.all_shards and not await self._fetch() and names - self.routes.all_shards:
            await self._fetch(_STRONG_LEVEL)
        return names - self.routes.all_shards

    async def follow_growth[T](self, call: Callable[[], Awaitable[T]]) -> T:
        """Repeats a call that a parent has refused. The call must use the present routes, and apply nothing if it raises `NamespaceReplaced`."""
        while True:
            routes = self.routes
            try:
                return await call()
            except NamespaceReplaced as error:
                # A shard that the routes had already left is a handle of the program's own.
                if error.namespace in routes.former_shards or not await self.is_growth(error):
                    raise
                await self.await_children(error.namespace)

    async def is_growth(self, error: BaseException) -> bool:
        """Whether a shard has failed a request because its children have its keys. It may have been removed since."""
        if not isinstance(error, NamespaceReplaced):
            return False
        with contextlib.suppress(ConcurError):
            return error.cause == SPLIT_CAUSE or await self._has_children(error.namespace)
        return False

    async def await_children(self, parent: str) -> None:
        """Waits for routes that list a growth, which a node's copy of the directory may lack."""
        deadline = now() + self.context.timeout
        while not await self._has_children(parent):
            if parent not in self.routes.shards:
                raise split_error(parent)
            if now() >= deadline:
                raise Unavailable(f"the shard {parent!r} was split, but no reachable node lists its children yet; see `concur status`")
            await self.context.sleep(_START_CHECK_SECONDS)

    async def _has_children(self, name: str) -> bool:
        if name in self.routes.shards and not await self._fetch():
            self._cluster.rotate()
        return name in self.routes.former_shards

    async def call_each[T](
        self, split: Callable[[], Awaitable[dict[str, Span]]], call: Callable[[Store, Span], Awaitable[T]], width: float = math.inf
    ) -> tuple[list[ShardResult[T]], list[ConcurError]]:
        """Makes a call for each shard's keys, and returns the results and the errors. Only the keys of a parent that has refused it get another."""
        results: list[ShardResult[T]] = []
        errors: list[ConcurError] = []
        called: set[str] = set()

        async def call_shard(store: Store, span: Span) -> None:
            try:
                results.append(ShardResult(store._participant, span, await call(store, span)))
            except ConcurError as error:
                if await self.is_growth(error):
                    raise
                errors.append(error)
            called.add(store.name)

        async def call_remaining_shards() -> None:
            spans = await split()
            stores = await self.open([name for name in spans if called.isdisjoint(self.routes.ancestry(name))])
            await in_parallel(self.context, lambda name: call_shard(stores[name], spans[name]), stores, width)

        try:
            await self.follow_growth(call_remaining_shards)
        except ConcurError as error:
            if not called:
                raise
            errors.append(error)
        return results, errors

    async def _fetch(self, headers: str = "") -> bool:
        """Updates the routes, unless the node's are older. Returns whether a quorum of the directory has confirmed them."""
        request = Request("concur/keyspace/locate", {"keyspace": self.keyspace}, headers=headers, is_anonymous=True, referral_code=Code.NOT_FOUND)
        known = self.routes
        reply = await self._cluster.call(request)
        message = reply.message
        listed = {a2b_base64(route.get("prefix", "")): route for route in message.get("routes", ())}
        routes = {prefix: [shard["namespace"] for shard in route["shards"]] for prefix, route in listed.items()}
        former = {prefix: [earlier["shards"] for earlier in route.get("earlier_routes", ())] for prefix, route in listed.items()}
        version, is_confirmed = (int(message.get("history", 0)), int(message.get("version", 0))), not message.get("is_stale")

        with self._mutex.get():
            # An offline restore lowers the version.
            if version >= self.routes.version or (is_confirmed and self.routes is known):
                fetched = RouteMap(routes, version, former)
                if self.routes.shards and self.routes.all_shards.isdisjoint(fetched.all_shards):
                    raise removal_error(f"the keyspace {self.keyspace!r} has none of its shards left: it was removed or created again; open it again")
                self.routes = fetched
                shards = {shard["namespace"]: shard for route in message.get("routes", ()) for shard in route["shards"]}
                self._located = (reply, shards) if is_confirmed else None
        return is_confirmed

    async def split(self, spans: Sequence[Span], *, confirmed: bool = False) -> list[dict[str, Span]]:
        """Returns the shards of each span. It must meet a route, unless it is an empty range.

        A `confirmed` result omits no route. A span beyond one route then needs the directory's quorum.
        """
        if not all(map((routes := self.routes).covers, spans)):
            is_confirmed = await self._fetch()
            if confirmed and not is_confirmed and not all(map(self.routes.covers, spans)):
                await self._fetch(_STRONG_LEVEL)
            routes = self.routes
            if not all(routes.split(span) or UNBOUNDED < span.end <= span.key for span in spans):
                raise Rejected(f"no route of the keyspace {self.keyspace!r} has the key's prefix; see `concur keyspace show`", Code.INVALID_ARGUMENT)
        return list(map(routes.split, spans))

    async def open(self, names: Collection[str]) -> dict[str, Store]:
        """Returns the shards for one call, each pinned to its latest history."""
        stores = {name: store for name in names if (store := self._find_open_shard(name))}
        if missing := [name for name in names if name not in stores]:
            if len(missing) > 1 and self._location_age() > _LOCATION_SECONDS_MAX:
                await self._fetch()
            stores |= await in_parallel(self.context, self._open_shard, missing, LOGINS_MAX)
        return stores

    def lineage(self, name: str) -> Lineage:
        """A shard's name belongs to its route for good, so any namespace of that name is its successor."""
        return self._lineages.get(name) or self._lineages.setdefault(name, Lineage(self.context, name, lambda former: self._locate(name, former)))

    def _find_open_shard(self, name: str) -> Store | None:
        store = self._pinned_stores.get(name)
        return store if store and store._participant is self._lineages[name].located() else None

    async def _open_shard(self, name: str) -> Store:
        deadline = now() + self.context.timeout
        store = await self.lineage(name).latest()
        if store.router.needs_login():
            await store.router.log_in(0, deadline)
        self._pinned_stores[name] = pinned = Store._pin(store)
        return pinned

    async def _locate(self, name: str, former: MemberRouter | None) -> MemberRouter:
        if former and name in self.routes.shards and await self._has_children(name):
            raise split_error(name)

        # The routes may be from before the former router was replaced.
        location = None if former else await self._resolve_location(name)
        router = MemberRouter(self._cluster, name, location) if location else await self._look_up(name)
        router.shared_login, router.periodic_refresher = self._login, self._refresher
        router.shards = self
        return router

    def _location_age(self) -> float:
        return now() - located[0].sent_at if (located := self._located) else math.inf

    async def _resolve_location(self, name: str) -> Location | None:
        """Returns the location that came with recent routes.

        Routes name no history, which a shard with predecessors needs to tell them from a later restore. One that is starting has no members.
        """
        if not (located := self._located) or self._location_age() > _LOCATION_SECONDS_MAX:
            return None
        reply, message = located[0], located[1].get(name, {})
        if message.get("predecessor_ids") or not message.get("members"):
            return None
        return await self._cluster.resolve(name, message, "", reply)

    async def _relocate_all(self) -> None:
        lineages = [lineage for name, lineage in self._lineages.copy().items() if name not in self.routes.former_shards]
        routers = [store.router for lineage in lineages if (store := lineage.located())]
        locations: dict[MemberRouter, Location | None] = {}
        with contextlib.suppress(ConcurError):
            if len(routers) > 1:
                await self._fetch()
                locations = {router: await self._resolve_location(router.namespace) for router in routers}

        for router, location in locations.items():
            if location:
                await router.relocate(location)
        await in_parallel(self.context, MemberRouter.relocate, [router for router in routers if not locations.get(router)])

    async def _look_up(self, name: str) -> MemberRouter:
        """Waits for a shard that its route lists before it has started."""
        deadline = now() + self.context.timeout
        while True:
            with contextlib.suppress(NotFound):
                return await MemberRouter.open(self._cluster, name)
            if name not in (await self.refresh()).shards:
                raise removal_error(f"the route of the shard {name!r} was removed", name)
            if now() >= deadline:
                raise Unavailable(f"the shard {name!r} has not started; see `concur keyspace show`")
            await self.context.sleep(_START_CHECK_SECONDS)
