"""A loopback TCP proxy that loses data the way a network does, without closing anything.

    with Relay.to_service("postgres") as relay:
        worker = start_worker(folder, env=relay.environment)
        relay.silence()

The kernel keeps acknowledging data on a silent connection, as it would for any proxy, so TCP
keepalive notices nothing.
"""

import select
import socket
import threading
from collections.abc import Callable
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field

from tests import services


class Link:
    """One client's connection to the server."""

    def __init__(self, client, server):
        self.client, self.server = client, server
        self.silent = False

    def silence(self):
        """Discard everything from now on. Neither side learns that the other has closed."""
        self.silent = True

    def cut(self):
        for end in (self.client, self.server):
            with suppress(OSError):  # It is closed already.
                end.shutdown(socket.SHUT_RDWR)


@dataclass
class Trap:
    texts: tuple[bytes, ...]
    reply: bytes
    action: Callable[[Link], object]
    sprung: threading.Event = field(default_factory=threading.Event)
    matched: dict[Link, int] = field(default_factory=dict)


class Relay:
    """Forwards connections from ``port`` to a server.

    Attributes:
        connections: How often a client has connected.
        round_trips: How often a server has answered a client.
        delay: Seconds that each piece of a request is held back.
        environment: The variables that make a test's process use the relay.
    """

    def __init__(self, host: str, port: int) -> None:
        self._target = (host, port)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 20)  # Proxies buffer.
        self.port = self._listener.getsockname()[1]
        self.round_trips, self.delay, self.environment = 0, 0.0, {}
        self._links, self._traps, self._threads = set(), [], []
        self._on_connect, self.connections = None, 0
        self._lock, self._closed = threading.Lock(), threading.Event()
        self._flowing = threading.Event()
        self._flowing.set()
        self._acceptor = threading.Thread(target=self._accept, daemon=True)
        self._acceptor.start()

    @classmethod
    def to_service(cls, name: str) -> "Relay":
        """Return a relay to "postgres", "mariadb" or "redis"."""
        service = services.SERVICES[name]
        host, port = service.settings()["HOST"], service.settings()["PORT"]
        relay = cls(host, port)
        url = service.url(name).replace(f"{host}:{port}", f"127.0.0.1:{relay.port}")
        relay.environment = {service.variable: url, "PGSSLMODE": "disable"}  # Traps read the SQL.
        return relay

    def __enter__(self):
        return self

    def __exit__(self, *exception):
        self.close()

    def close(self):
        self._closed.set()
        socket.create_connection(("127.0.0.1", self.port)).close()  # This ends accept().
        self._acceptor.join()
        self._listener.close()
        self.cut()
        for thread in self._threads:
            thread.join()

    def silence(self):
        """Silence the open connections for good. New ones work."""
        for link in self._links.copy():
            link.silence()

    def cut(self):
        """Close the open connections."""
        for link in self._links.copy():
            link.cut()

    def go_down(self, fault=Link.silence):
        """Apply ``Link.silence`` or ``Link.cut`` to the open connections and all new ones."""
        self._on_connect = fault
        for link in self._links.copy():
            fault(link)

    @contextmanager
    def down(self, fault=Link.silence):
        """Call :meth:`go_down`. After the block, new connections work again."""
        self.go_down(fault)
        try:
            yield
        finally:
            self._on_connect = None

    @contextmanager
    def held(self):
        """Delay all data until the block ends, also on new connections. Nothing is lost."""
        self._flowing.clear()
        try:
            yield
        finally:
            self._flowing.set()

    def trap(self, *texts, reply="", action=Link.silence):
        """Wait for a connection to send requests with these texts, in order, and then act once.

        The action runs when the server has answered the last request, before the client gets that
        reply. With ``reply``, it waits for one that has this text. Return an event that is set
        afterward.
        """
        self._traps.append(
            trap := Trap(tuple(text.encode() for text in texts), reply.encode(), action)
        )
        return trap.sprung

    def _accept(self):
        while True:
            client, _ = self._listener.accept()
            if self._closed.is_set():
                return client.close()
            self.connections += 1
            try:
                link = Link(client, socket.create_connection(self._target))
            except OSError:  # The server is down, so the client is disconnected too.
                client.close()
                continue
            for end in (link.client, link.server):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._links.add(link)
            if fault := self._on_connect:
                fault(link)
            self._threads.append(threading.Thread(target=self._serve, args=[link], daemon=True))
            self._threads[-1].start()

    def _serve(self, link):
        with link.client, link.server:
            with suppress(OSError):  # One side has reset the connection.
                self._forward(link)
            if link.silent:
                self._closed.wait()
            self._links.discard(link)

    def _forward(self, link):
        poller, asked = select.poll(), False
        for end in (link.client, link.server):
            poller.register(end, select.POLLIN)
        while True:
            is_request = poller.poll()[0][0] == link.client.fileno()
            data = (link.client if is_request else link.server).recv(1 << 16)
            if not data or link.silent:
                return
            self._flowing.wait()
            if is_request:
                self._match(link, data)
                self._closed.wait(self.delay)
            elif asked:
                self._on_reply(link, data)
            asked = is_request
            if not link.silent:
                (link.server if is_request else link.client).sendall(data)

    def _match(self, link, request):
        for trap in list(self._traps):
            count = trap.matched.get(link, 0)
            if count < len(trap.texts) and trap.texts[count] in request:
                trap.matched[link] = count + 1

    def _on_reply(self, link, reply):
        with self._lock:
            self.round_trips += 1
            sprung = [
                trap
                for trap in self._traps
                if trap.matched.get(link) == len(trap.texts) and trap.reply in reply
            ]
            for trap in sprung:
                self._traps.remove(trap)
        for trap in sprung:
            trap.action(link)
            trap.sprung.set()
