"""The parts of the client that follow a route's growth, in which each shard, a *parent*, hands its keys to new shards, its *children*.

A parent that has handed over its keys refuses requests as not applied, and is removed some minutes later. In both cases the client fetches
the routes, and repeats the request. A child's name differs from its parent's, so outdated routes never give a wrong answer.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, NamedTuple

from .errors import Rejected
from .lineage import Lineage
from .messages import Span
from .participant import Participant
from .status import Code

if TYPE_CHECKING:
    from .shards import Shards


class ShardResult[T](NamedTuple):
    """The result of a call for one store's share of some keys."""

    store: Participant
    span: Span
    value: T


class KeyLineage(Lineage):
    """Follows the shard that has some keys, such as those of a lock or a cache, into its child."""

    def __init__(self, shards: Shards, name: str, spans: Sequence[Span]) -> None:
        super().__init__(shards.context, name, None)
        self._shards, self._spans = shards, spans

    async def latest(self) -> Participant:
        return await self.follow_growth(lambda: self._shards.lineage(self._find_shard()).latest())

    async def follow_growth[T](self, call: Callable[[], Awaitable[T]]) -> T:
        return await self._shards.follow_growth(call)

    def _find_shard(self) -> str:
        routes = self._shards.routes
        names = {name for span in self._spans for name in routes.split(span)}
        if len(names) > 1:
            raise Rejected(f"the route of the shard {self.name!r} has grown, and these keys now span several shards; give them a tag", Code.INVALID_ARGUMENT)

        # Without a route, the shard reports its own removal.
        return names.pop() if names else self.name
