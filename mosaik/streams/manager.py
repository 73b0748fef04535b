"""`Streams`: the producers and consumers of one node."""

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from types import UnionType
from typing import Final

from mosaik._util.logging import RateLimitedLog
from mosaik._util.validation import check_name
from mosaik.discovery.discovery import DiscoveryService
from mosaik.errors import ConfigError, MosaikError
from mosaik.protocol.identity.key import GroupKey
from mosaik.protocol.identity.key_uses import KeyUses
from mosaik.streams import wire
from mosaik.streams.builder import ConsumerBuilder, ProducerBuilder
from mosaik.streams.endpoint import StreamNode, close_reason, log
from mosaik.streams.handles import Consumer, Producer
from mosaik.streams.key import StreamKey
from mosaik.streams.publisher import Publisher
from mosaik.streams.settings import Settings
from mosaik.streams.stats import StreamStats
from mosaik.tickets.validator import TicketValidator
from mosaik.transport import CloseReason, Link

#: The default buffer of a consumer, for each producer.
_CONSUMER_ITEMS: Final = 8192
_CONSUMER_BYTES: Final = 1024 * 1024

_quiet: Final = RateLimitedLog(log)


class Streams:
    """Creates a node's stream producers and consumers. `Network.streams` returns it.

    A stream is identified by its name and its key. If the node's configuration requires tickets (credentials)
    from the members of groups, a stream with a key requires the same tickets from its peers.
    """

    def __init__(
        self, discovery: DiscoveryService, validators: Sequence[TicketValidator], key_uses: KeyUses
    ) -> None:
        node = self._node = StreamNode(discovery, key_uses)
        self._validators = tuple(validators)
        self._unsubscribe = discovery.subscribe(node.on_peer_changed)
        node.spawn(node.loopback.start(self.accept))

    def produce[T](
        self,
        of: type[T] | UnionType,
        *,
        name: str,
        key: GroupKey | None = None,
        public: bool = False,
    ) -> Producer[T]:
        """Announce a stream, and return its producer with the default settings.

        Args:
            of: The type of the items. It may be any type that a command may have.
            name: The stream's name: up to 64 letters, digits and characters of ``._@/-``.
            key: The secret that both ends must know. It may be the key of a group.
            public: Let every node of the network produce and consume the stream, without a key.

        Raises:
            ConfigError: The name is invalid, there is not exactly one of ``key`` and ``public``, or
                the node already produces this stream.
            CodecError: The type cannot be encoded.
        """
        return self.producer(of, name=name, key=key, public=public).build()

    def consume[T](
        self,
        of: type[T] | UnionType,
        *,
        name: str,
        key: GroupKey | None = None,
        public: bool = False,
    ) -> Consumer[T]:
        """Return a new consumer with the default settings. The arguments are those of `produce`.

        If a producer has already sent items, the consumer gets that producer's items from the moment at which
        they connect. Otherwise the consumer starts with the producer's first item, provided that it
        connects before the producer closes.

        A producer's type may differ from ``of`` by additions, such as new fields, that are annotated with
        `Since`. An item that uses an addition which ``of`` lacks is skipped and reported as a `Gap`.
        Producers whose type differs otherwise refuse the consumer, unless ``of`` is `object`, which yields
        plain lists and dicts.
        """
        return self.consumer(of, name=name, key=key, public=public).build()

    def producer[T](
        self,
        of: type[T] | UnionType,
        *,
        name: str,
        key: GroupKey | None = None,
        public: bool = False,
    ) -> ProducerBuilder[T]:
        """Start building a producer with other settings. The arguments are those of `produce`."""
        return ProducerBuilder(self._node, self._settings(of, name, key, public))

    def consumer[T](
        self,
        of: type[T] | UnionType,
        *,
        name: str,
        key: GroupKey | None = None,
        public: bool = False,
    ) -> ConsumerBuilder[T]:
        """Start building a consumer with other settings. The arguments are those of `produce`."""
        settings = replace(
            self._settings(of, name, key, public),
            buffer_items=_CONSUMER_ITEMS,
            buffer_bytes=_CONSUMER_BYTES,
        )
        return ConsumerBuilder[T](self._node, settings).online_when(lambda it: it.minimum_of(0))

    def stats(self) -> tuple[StreamStats, ...]:
        """Return the statistics of the node's open producers and consumers."""
        return tuple(each.stats() for each in self._node.endpoints)

    def validators(self) -> list[TicketValidator]:
        """Return the validators with which the open producers and consumers check their peers' credentials.

        Peer discovery keeps the credentials (tickets) that these validators need.
        """
        return [it for each in self._node.endpoints for it in each.settings.validators]

    def accept(self, link: Link) -> None:
        """Serve an incoming connection from a consumer in a new task. `Network` calls this."""
        link.limit_frames(wire.SUBSCRIBE.limit)
        task = self._node.spawn(self._serve(link))
        task.add_done_callback(lambda _: link.close(CloseReason.GRACEFUL_SHUTDOWN, "it shut down"))

    async def close(self) -> None:
        """Close all producers and consumers. `Network` calls this when it closes."""
        node = self._node
        node.is_closed = True
        self._unsubscribe()
        await asyncio.gather(*(each.close() for each in list(node.endpoints)))
        for task in node.tasks:
            task.cancel()
        await asyncio.gather(*node.tasks, return_exceptions=True)

    async def _serve(self, link: Link) -> None:
        try:
            request = wire.SUBSCRIBE.decode(await link.receive(wire.HANDSHAKE_TIMEOUT))
            if (publisher := self._publisher_of(request.announcement)) is None:
                link.close(CloseReason.STREAM_NOT_FOUND, "the node does not produce the stream")
            else:
                await publisher.serve(link, request)
        except (MosaikError, TimeoutError) as error:
            code, reason = close_reason(error)
            link.close(code, reason)
            if code != CloseReason.SUCCESS:
                _quiet.warning("%s may not consume a stream: %s", link.remote.short, reason)

    def _publisher_of(self, announcement: bytes) -> Publisher | None:
        publishers = (it for it in self._node.endpoints if isinstance(it, Publisher))
        return {it.announcement: it for it in publishers}.get(announcement)  # the newest

    def _settings(self, of: object, name: str, key: GroupKey | None, public: bool) -> Settings:
        if public == (key is not None):
            raise ConfigError(
                f"the stream {name!r} needs either key=, which keeps it to the holders of that key, "
                "or public=True, which opens it to every node that knows the network's name"
            )
        return Settings(
            of=of,
            name=check_name("the stream's name", name),
            key=StreamKey(key, self._node.discovery.me().network),
            validators=() if public else self._validators,
        )
