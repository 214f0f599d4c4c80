"""`MemberRouter` sends requests only to a namespace's members, and follows them when the namespace moves.

If none of their advertised addresses responds, it uses the endpoints. An endpoint may be a load balancer, so each new connection must confirm
that its node is a member before it carries a key or a password.
"""

import contextlib
import json
import logging
import re
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from .._error import ConcurError
from .errors import SPLIT_CAUSE, NamespaceReplaced, NotFound, Rejected, Unavailable
from .http import Address, Connection
from .probes import PROBE_SECONDS, Prober
from .refresher import Refresher
from .router import Context, Node, Reply, Request, Router
from .runtime import now
from .status import Code, Failure, Json

if TYPE_CHECKING:
    from .shards import Shards

# A call refreshes a location of this age in the background, and waits for the refresh of a stale one.
_REFRESH_SECONDS, _STALE_SECONDS = 10, 30
# How often one attempt asks an endpoint for another node, while it gets non-members.
_REDIAL_COUNT = 8
_UNCONFIRMED_WARNING = (
    "the proxy at %s may send keys and passwords to nodes that must not have them. "
    "Make it forward `GET /version`, and keep each connection open and on one node (nginx: `hash $connection`)"
)
# The cause of a `NamespaceReplaced` that lasts until an operator restores the namespace.
REMOVED_CAUSE = "unknown_namespace"
_log = logging.getLogger("concurdb")


@dataclass(frozen=True, slots=True)
class Location:
    namespace_id: int
    member_count: int
    # Whether the node at each address votes.
    addresses: dict[Address, bool]
    # The advertised addresses, if the endpoints stand in for them.
    unreachable: tuple[Address, ...]
    # The ids before its recoveries and restores.
    predecessor_ids: tuple[int, ...]
    # It is 0 after a creation, and rises with each recovery and restore. Earlier releases name none.
    history: int | None
    # Whether an offline restore or recovery has yet to choose the history.
    is_provisional: bool
    responder: Address = field(compare=False)


class ClusterRouter(Router):
    """Routes to any node. It also uses the members that it has located, so that the endpoints can be retired."""

    def __init__(self, context: Context, endpoints: list[Address], uses_only_endpoints: bool) -> None:
        # Learned nodes have an order between 0 and 1, so the endpoints come first.
        self.orders = {address: index - len(endpoints) for index, address in enumerate(endpoints)}
        super().__init__(context, [Node(address, order) for address, order in self.orders.items()])
        self.uses_only_endpoints = uses_only_endpoints
        self._members: dict[str, dict[Address, bool]] = {}
        self.prober = Prober(context)
        self._warned_addresses: set[Address] = set()

    async def locate(self, namespace: str) -> Location:
        reply = await self.call(_locate_request(namespace))
        if "namespace_id" not in reply.message:
            raise Rejected(f"{reply.connection.address} is not a node of Concur")
        return await self.resolve(namespace, reply.message, reply.response.metadata(b"history"), reply)

    async def resolve(self, namespace: str, message: Json, history_text: str, reply: Reply) -> Location:
        """Chooses the addresses to dial. The reply has the message, alone or among a keyspace's routes."""
        responder, listed, request = reply.connection.address, message.get("members", []), _locate_request(namespace)
        members: dict[Address, bool] = {}
        for member in listed:
            # A URL may be unknown, or name a Unix socket.
            with contextlib.suppress(ValueError):
                members[Address.parse(member["client_url"], responder.is_tls)] = member["is_voter"]
        unreachable: tuple[Address, ...] = ()
        if self.uses_only_endpoints:
            members = dict.fromkeys(self.orders, True)
        elif reply.response.metadata(b"direct") and (responder not in members or len(members) < len(listed)):
            members = {address: True for address in (responder, *self.orders) if address == responder or await self._is_direct(address, request)}
        elif members and responder not in members and not await self.prober.reaches_any(members):
            members, unreachable = dict.fromkeys(self.orders, True), tuple(members)
        if not members:
            raise Unavailable(f"no member of the namespace {namespace!r} has advertised an HTTP URL")
        self._members[namespace] = members
        known = {node.address: node for node in self.nodes}
        self.nodes = [known.get(address) or Node(address) for address in set(self.orders).union(*self._members.values())]
        predecessor_ids = tuple(map(int, message.get("predecessor_ids", ())))
        history = int(history_text) if history_text.isdecimal() else None
        is_provisional = history_text == "provisional"
        return Location(int(message["namespace_id"]), len(listed), members, unreachable, predecessor_ids, history, is_provisional, responder)

    async def _is_direct(self, address: Address, request: Request) -> bool:
        try:
            reply = await self.attempt(Node(address), request, json.dumps(request.message).encode(), PROBE_SECONDS, now() + PROBE_SECONDS)
        except Failure:
            return False
        return bool(reply.response.metadata(b"direct"))

    def warn_of_proxy(self, address: Address) -> None:
        if address not in self._warned_addresses:
            self._warned_addresses.add(address)
            _log.warning(_UNCONFIRMED_WARNING, address)

    def rotate(self) -> None:
        """Moves on from the current node, which may be cut off and name former members."""
        self._leave(self._choose_node(False))


class MemberRouter(Router):
    @classmethod
    async def open(cls, cluster: ClusterRouter, namespace: str) -> MemberRouter:
        return cls(cluster, namespace, await cluster.locate(check_namespace(namespace)))

    def __init__(self, cluster: ClusterRouter, namespace: str, location: Location, ancestor_ids: frozenset[int] = frozenset()) -> None:
        super().__init__(cluster.context, [], namespace)
        self._cluster, self.namespace_id, self._round_trips = cluster, location.namespace_id, cluster.prober.round_trips
        self._headers = f"concur-namespace: {namespace}\r\nconcur-namespace-id: {self.namespace_id}\r\n"
        self._refresher, self._refreshed_at = Refresher(self.context, self.relocate), now()
        # Renews a location that is merely old. A keyspace replaces it, to look up all its current shards at once.
        self.periodic_refresher = self._refresher
        # Set for a keyspace's shard.
        self.shards: Shards | None = None
        self._located_id: int | None = self.namespace_id
        self._location, self._has_successor = location, False
        # It includes the ids that this client has followed, which a restored cluster may not list.
        self._ancestor_ids = ancestor_ids.union(location.predecessor_ids)
        # The endpoints that spread the requests of one connection over several nodes, or do not forward the confirmation.
        self._unconfirmable: set[Address] = set()
        self._set_members(location)

    async def open_successor(self) -> MemberRouter:
        """Opens the history after this router's. It has the same id, names this one as a predecessor, or is a later restore."""
        with_same_id: Location | None = None
        restored: Location | None = None
        outdated: set[Address] = set()
        is_pending = is_absent = False
        # One node's copy of the directory may be outdated.
        for _ in self._cluster.nodes:
            try:
                location = await self._cluster.locate(self.namespace)
            except NotFound:
                is_absent = True
                break
            if self._is_successor(location):
                return self._continue_at(location)
            if location.namespace_id == self.namespace_id:
                with_same_id = location
            elif self._is_later_restore(location):
                restored = location
            elif location.is_provisional:
                is_pending = True
            elif location.namespace_id in self._ancestor_ids:
                outdated.add(location.responder)
            else:
                is_absent = True
            self._cluster.rotate()

        # While any node has this id, the restored namespace may be an earlier one of the same name.
        if found := with_same_id or restored:
            return self._continue_at(found)
        # A namespace's own voters cannot all have missed it.
        has_unheard_voter = any(is_voter and address not in outdated for address, is_voter in self._location.addresses.items())
        if is_pending or (has_unheard_voter and not is_absent):
            raise Unavailable(f"no reachable node has the latest recovery or restore of the namespace {self.namespace!r} yet")
        raise removal_error(f"the namespace {self.namespace!r} was removed, or replaced by an unrelated one; open it again")

    def _continue_at(self, location: Location) -> MemberRouter:
        followed_ids = self._ancestor_ids | {self.namespace_id}
        return MemberRouter(self._cluster, self.namespace, location, followed_ids - {location.namespace_id})

    def _is_successor(self, location: Location) -> bool:
        """A cluster's restore may have brought this id back. A node of the former cluster then lists it under an id that the client has left."""
        own_history = self._location.history
        is_earlier = location.history is not None and own_history is not None and location.history < own_history
        return self.namespace_id in location.predecessor_ids and not (is_earlier and location.namespace_id in self._ancestor_ids)

    def _is_later_restore(self, location: Location) -> bool:
        """Whether a namespace that does not list this one was restored after it, from an older backup or under a missing name."""
        if location.history is None or self._location.history is None or location.history <= self._location.history:
            return False
        # One that was created again has a later history only after a recovery or a restore, and then lists its own first id.
        return not location.predecessor_ids or not self._ancestor_ids.isdisjoint((location.namespace_id, *location.predecessor_ids))

    async def attempt(self, node: Node, request: Request, body: bytes, attempt_seconds: float, deadline: float) -> Reply:
        for _ in range(_REDIAL_COUNT):
            try:
                return await super().attempt(node, request, body, attempt_seconds, deadline)
            except Failure as failure:
                # A member that has missed a recovery still runs the predecessor.
                failure.may_be_outdated = failure.reason == "NAMESPACE_REPLACED" and bool(self._ancestor_ids)
                if not (failure.is_misdirected and failure.is_not_applied):
                    raise
                # The only address may be a load balancer's, even if a member advertises it.
                node.needs_confirmation |= len(self.nodes) == 1
                if not (node.needs_confirmation or self._cluster.uses_only_endpoints):
                    raise
        return await super().attempt(node, request, body, attempt_seconds, deadline)

    async def _connect(self, node: Node, request: Request, deadline: float) -> Connection:
        if not node.needs_confirmation:
            return await super()._connect(node, request, deadline)
        pool = self.context.pool.get()
        if self._cluster.uses_only_endpoints or node.address in self._unconfirmable:
            # If a proxy spreads requests in turn, a probe before each could take all of a member's turns.
            return await pool.take(node.address, deadline)
        connection = await pool.take(node.address, deadline, self.namespace)
        if connection.namespace:
            return connection

        if await self._confirm(connection, deadline):
            connection.namespace = self.namespace
            return connection

        connection.close()
        self._unconfirmable.add(node.address)
        self._cluster.warn_of_proxy(node.address)
        return await pool.open(node.address, deadline)

    async def _confirm(self, connection: Connection, deadline: float) -> bool:
        """Several confirmations in a row show that a connection stays with one member. Returns false if its proxy rules that out."""
        for confirmed_count in range(self._location.member_count + 1):
            if refusal := await self._check_membership(connection, deadline):
                if refusal.is_foreign or (refusal.is_misdirected and confirmed_count > 0):
                    return False
                connection.close()
                raise refusal
            if connection.response.is_last():
                return False
        return True

    async def _check_membership(self, connection: Connection, deadline: float) -> Failure | None:
        status = await connection.probe(f"concur-namespace: {self.namespace}\r\n", deadline)
        # A member of a tree says that it is not a store.
        if status == 200 or (failure := Failure.from_response(status, connection.response)).code == Code.UNIMPLEMENTED:
            return None
        if failure.is_foreign:
            return failure

        message = f"the address leads to no member: {failure}"
        for address in self._location.unreachable:
            message += f"; the advertised {address} is unreachable: {self._cluster.prober.errors.get(address) or 'no response'}"
        return Failure(message, is_not_applied=True, reason=failure.reason, cause=failure.cause)

    async def _prepare(self, deadline: float) -> None:
        if len(self.nodes) > 1:
            self._cluster.prober.refresh([node.address for node in self.nodes], _REFRESH_SECONDS)
        age = now() - self._refreshed_at
        if age > _REFRESH_SECONDS:
            # A proxy may have refused a confirmation only during a reload.
            self._unconfirmable.clear()
            refresh = await (self._refresher if self.is_replaced else self.periodic_refresher).start()
            if age > _STALE_SECONDS:
                # The shards of one call wait for the same look-up, one after the other.
                await refresh.done.wait(min(max(refresh.started_at + PROBE_SECONDS - now(), 0), (deadline - now()) / 3))
        # A former member that is cut off would still accept writes.
        if self._has_successor:
            raise self.replacement_error()

    def expect_stream(self) -> None:
        if not (node := self._choose_node(is_local=True)).needs_confirmation:
            self._cluster.prober.open_spare(node.address)

    def replacement_error(self) -> NamespaceReplaced:
        event = "recovered or restored; read the keys again" if self._has_successor else "removed or replaced"
        error = NamespaceReplaced(f"the namespace {self.namespace!r} was {event}", Code.NOT_FOUND, "NAMESPACE_REPLACED")
        error.namespace = self.namespace
        return error

    async def has_grown(self, error: BaseException) -> bool:
        """Whether an error of this router means that the shard's children have its keys."""
        return self.shards is not None and await self.shards.is_growth(error)

    async def _recover(self, failure: Failure, is_repeated: bool, deadline: float) -> None:
        if is_repeated:
            self._cluster.rotate()
        done = (await self._refresher.start()).done
        if failure.is_misdirected or is_repeated:
            is_fresh = await done.wait(min(PROBE_SECONDS, deadline - now()))
            # A node without a directory may not know the namespace, so its absence counts only if a member confirms it.
            # The members of a parent may have been retired, but the routes confirm its absence.
            if is_fresh and self._located_id != self.namespace_id:
                error = self.replacement_error()
                if self._located_id is not None or failure.is_misdirected or await self.has_grown(error):
                    raise error

    async def relocate(self, found: Location | None = None) -> None:
        """Updates the members, or notices a successor. It makes a look-up, unless the caller has made one."""
        try:
            location = found or await self._cluster.locate(self.namespace)
            self._located_id = location.namespace_id
            if self._located_id == self.namespace_id:
                self._set_members(location)
            elif self._is_successor(location):
                self._has_successor = self.is_replaced = True
            elif self._located_id in self._ancestor_ids and not self._is_later_restore(location):
                # This node has not learned of the last recovery or restore.
                self._located_id = self.namespace_id
                self._cluster.rotate()
        except ConcurError as error:
            self._located_id = None if isinstance(error, NotFound) else self.namespace_id
        finally:
            self._refreshed_at = now()

    def _set_members(self, location: Location) -> None:
        known = {node.address: node for node in self.nodes}
        nodes = [known.get(address) or Node(address) for address in location.addresses]
        is_shared = len(nodes) < location.member_count
        for node in nodes:
            node.is_voter, node.order = location.addresses[node.address], self._cluster.orders.get(node.address, node.order)
            node.needs_confirmation |= bool(location.unreachable) or is_shared

        if location != self._location:
            self._unconfirmable.clear()
        self.nodes, self._location = nodes, location


def _locate_request(namespace: str) -> Request:
    return Request("concur/admin/locate", {"namespace": namespace}, is_anonymous=True, referral_code=Code.NOT_FOUND)


def check_namespace(name: str) -> str:
    if not re.fullmatch(r"[^\x00-\x20\x7f]+", name):
        raise ValueError(f"{name!r} is not the name of a namespace")
    return name


def removal_error(message: str, namespace: str = "") -> NamespaceReplaced:
    error = NamespaceReplaced(message, Code.NOT_FOUND, "NAMESPACE_REPLACED")
    error.cause = REMOVED_CAUSE
    error.namespace = namespace
    return error


def split_error(shard: str) -> NamespaceReplaced:
    error = NamespaceReplaced(f"the shard {shard!r} was split because its keyspace has grown; call `shard` again", Code.FAILED_PRECONDITION)
    error.cause = SPLIT_CAUSE
    error.namespace = shard
    return error
