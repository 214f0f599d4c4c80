"""`MemberRouter` sends requests only to a namespace's members, and follows them when the namespace moves."""

import contextlib
import json
import math
import re
from dataclasses import dataclass

from .._error import ConcurError
from .errors import NamespaceReplaced, NotFound, Rejected, Unavailable
from .http import Address
from .router import Context, Node, Request, Router
from .runtime import PerProcess, Signal, now
from .status import Code, Failure

# A call refreshes a location of this age in the background, and waits for the refresh of a stale one.
_REFRESH_SECONDS, _STALE_SECONDS = 10, 30
_PROBE_SECONDS = 1.0


class ClusterRouter(Router):
    """Routes to any node. It also uses the members that it has located, so that the endpoints can be retired."""

    def __init__(self, context: Context, endpoints: list[Address], uses_only_endpoints: bool) -> None:
        # Learned nodes have an order between 0 and 1, so the endpoints come first.
        self.orders = {address: index - len(endpoints) for index, address in enumerate(endpoints)}
        super().__init__(context, [Node(address, order) for address, order in self.orders.items()])
        self._uses_only_endpoints = uses_only_endpoints
        self._members: dict[str, dict[Address, bool]] = {}
        # All stores share the measurements, because a keyspace has many on the same nodes.
        self.member_round_trips: dict[Address, float] = {}
        self.measured_at = PerProcess(dict[Address, float])

    async def locate(self, namespace: str) -> tuple[int, dict[Address, bool]]:
        """Returns a namespace's id, and whether each member votes."""
        request = Request("concur/admin/locate", {"namespace": namespace}, is_anonymous=True, referral_code=Code.NOT_FOUND)
        reply = await self.call(request)
        responder, listed = reply.connection.address, reply.message.get("members", [])
        if "namespace_id" not in reply.message:
            raise Rejected(f"{responder} is not a node of Concur")
        members: dict[Address, bool] = {}
        for member in listed:
            # A URL may be unknown, or name a Unix socket.
            with contextlib.suppress(ValueError):
                members[Address.parse(member["client_url"], responder.is_tls)] = member["is_voter"]
        if self._uses_only_endpoints:
            members = dict.fromkeys(self.orders, True)
        elif reply.response.metadata(b"direct") and (responder not in members or len(members) < len(listed)):
            members = {address: True for address in (responder, *self.orders) if address == responder or await self._is_direct(address, request)}
        if not members:
            raise Unavailable(f"no member of the namespace {namespace!r} has advertised an HTTP URL")
        self._members[namespace] = members
        known = {node.address: node for node in self.nodes}
        self.nodes = [known.get(address) or Node(address) for address in set(self.orders).union(*self._members.values())]
        return int(reply.message["namespace_id"]), members

    async def _is_direct(self, address: Address, request: Request) -> bool:
        try:
            reply = await self.attempt(Node(address), request, json.dumps(request.message).encode(), _PROBE_SECONDS, now() + _PROBE_SECONDS)
        except Failure:
            return False
        return bool(reply.response.metadata(b"direct"))

    def rotate(self) -> None:
        """Moves on from the current node, which may be cut off and name former members."""
        self._choose_node(False).failed_at = now()


@dataclass
class _Refresh:
    done: Signal | None = None
    started_at: float = -math.inf


class MemberRouter(Router):
    @classmethod
    async def open(cls, cluster: ClusterRouter, namespace: str) -> "MemberRouter":
        if not re.fullmatch(r"[^\x00-\x20\x7f]+", namespace):
            raise ValueError(f"{namespace!r} is not the name of a namespace")
        return cls(cluster, namespace, *await cluster.locate(namespace))

    def __init__(self, cluster: ClusterRouter, namespace: str, namespace_id: int, members: dict[Address, bool]) -> None:
        super().__init__(cluster.context, [], namespace)
        self._cluster, self.namespace_id, self._round_trips = cluster, namespace_id, cluster.member_round_trips
        self._headers = f"concur-namespace: {namespace}\r\nconcur-namespace-id: {namespace_id}\r\n"
        self._refresh, self._refreshed_at = PerProcess(_Refresh), now()
        self._located_id: int | None = namespace_id
        self._set_members(members)

    async def _prepare(self, deadline: float) -> None:
        measured_at, outdated_at, age = self._cluster.measured_at.get(), now() - _REFRESH_SECONDS, now() - self._refreshed_at
        if len(self.nodes) > 1 and (outdated := [node.address for node in self.nodes if measured_at.get(node.address, -math.inf) < outdated_at]):
            measured_at.update(dict.fromkeys(outdated, now()))
            self.context.runtime.spawn(self._measure_members(outdated))
        if age > _REFRESH_SECONDS:
            done = self._start_refresh()
            if age > _STALE_SECONDS:
                await done.wait(min(_PROBE_SECONDS, (deadline - now()) / 3))

    async def _recover(self, failure: Failure, is_repeated: bool, deadline: float) -> None:
        if is_repeated:
            self._cluster.rotate()
        done = self._start_refresh()
        if failure.is_misdirected or is_repeated:
            is_fresh = await done.wait(min(_PROBE_SECONDS, deadline - now()))
            # A node without a directory may not know the namespace, so its absence counts only if a member confirms it.
            if is_fresh and self._located_id != self.namespace_id and (self._located_id is not None or failure.is_misdirected):
                raise NamespaceReplaced(f"the namespace {self.namespace!r} was removed or replaced; open it again", Code.NOT_FOUND, "NAMESPACE_REPLACED")

    def _start_refresh(self) -> Signal:
        refresh = self._refresh.get()
        done = refresh.done
        if done is None or done.is_set or now() - refresh.started_at > self.context.timeout:
            done = Signal(self.context.runtime)
            refresh.done, refresh.started_at = done, now()
            self.context.runtime.spawn(self._relocate(done))
        return done

    async def _relocate(self, done: Signal) -> None:
        try:
            self._located_id, members = await self._cluster.locate(self.namespace)
            if self._located_id == self.namespace_id:
                self._set_members(members)
        except ConcurError as error:
            self._located_id = None if isinstance(error, NotFound) else self.namespace_id
        finally:
            self._refreshed_at = now()
            done.set()

    def _set_members(self, members: dict[Address, bool]) -> None:
        known = {node.address: node for node in self.nodes}
        nodes = [known.get(address) or Node(address) for address in members]
        for node in nodes:
            node.is_voter, node.order = members[node.address], self._cluster.orders.get(node.address, node.order)
        self.nodes = nodes

    async def _measure_members(self, addresses: list[Address]) -> None:
        self._round_trips.update({address: await self._measure_round_trip(address) for address in addresses})

    async def _measure_round_trip(self, address: Address) -> float:
        pool, seconds = self.context.pool.get(), _PROBE_SECONDS
        with contextlib.suppress(OSError):
            for _ in range(3):
                connection = await pool.take(address, now() + _PROBE_SECONDS)
                await connection.send_request("GET /version", "", b"", now() + _PROBE_SECONDS)
                await connection.read_body(now() + _PROBE_SECONDS)
                seconds = min(seconds, now() - connection.sent_at)
                pool.put_back(connection)
        return seconds
