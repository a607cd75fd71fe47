"""What can lie between a view and PostgreSQL: a real PgBouncer, and a relay that cuts or silences connections."""

import atexit
import os
import select
import shutil
import socket
import subprocess
import tempfile
import time
from contextlib import suppress
from functools import cache
from pathlib import Path
from socketserver import BaseRequestHandler, ThreadingTCPServer
from threading import Thread
from unittest.mock import patch

from support import WAIT_SECONDS

# Each test changes the default.
TEMPORARY = tempfile.gettempdir()
POOLER_PORT = 6432
POOLER_SETTINGS = """
[databases]
* = host={PGHOST} port={PGPORT} user={PGUSER} password={PGPASSWORD}
[pgbouncer]
unix_socket_dir = {folder}
auth_type = any
pool_mode = transaction
server_round_robin = 1
"""


@cache
def pooler():
    """Starts PgBouncer in transaction mode, and returns the settings that lead to it."""
    folder = Path(tempfile.mkdtemp(dir=TEMPORARY))
    atexit.register(shutil.rmtree, folder)
    settings = folder / "settings"
    settings.write_text(POOLER_SETTINGS.format(folder=folder, **os.environ))
    command = [shutil.which("pgbouncer") or "/usr/sbin/pgbouncer", "--quiet", settings]
    # It refuses to run as root.
    if os.geteuid() == 0:
        shutil.chown(folder, "postgres")
        command += ["--user", "postgres"]
    # The pipe closes however this process ends, also after a hang.
    process = subprocess.Popen(["sh", "-c", '"$@" & read -r _; kill -KILL $!', "sh", *command], stdin=subprocess.PIPE)
    atexit.register(process.communicate)
    address = {"host": str(folder), "port": POOLER_PORT}
    deadline = time.monotonic() + WAIT_SECONDS
    while True:
        with suppress(OSError), connect(**address):
            return address
        assert time.monotonic() < deadline, "PgBouncer has not started"
        time.sleep(0.01)


def direct():
    return {"host": os.environ["PGHOST"], "port": int(os.environ["PGPORT"])}


def connect(host, port):
    if not host.startswith("/"):
        return socket.create_connection((host, port))
    connection = socket.socket(socket.AF_UNIX)
    if error := connection.connect_ex(f"{host}/.s.PGSQL.{port}"):
        connection.close()
        raise OSError(error)
    return connection


class Relay(ThreadingTCPServer):
    """While it swallows bytes, a day passes each time a view looks at the clock. So no test waits for a timeout."""

    daemon_threads = True

    def __init__(self, target):
        super().__init__(("127.0.0.1", 0), Link)
        self.target = target
        self.address = {"host": "127.0.0.1", "port": self.server_address[1], "sslmode": "disable"}
        self.links = set()
        self._now = 0
        self._clock = patch("leat_events.views.postgres_connections.time", self)
        self._clock.start()
        Thread(target=self.serve_forever, args=[0.01], daemon=True).start()

    def __exit__(self, *_):
        self._clock.stop()
        self.shutdown()
        self.cut()
        self.server_close()

    def monotonic(self):
        if any(link.has_swallowed and not link.is_closed() for link in self.links.copy()):
            self._now += 24 * 3_600
        return self._now

    def cut(self):
        for link in self.links.copy():
            with suppress(OSError):
                link.request.shutdown(socket.SHUT_RDWR)

    def silence(self):
        for link in self.links.copy():
            # A connection that is still logging in would keep a worker of the pool waiting.
            link.is_silent = link.is_ready


class Link(BaseRequestHandler):
    is_ready = is_silent = has_swallowed = False

    def is_closed(self):
        """Whether the client has closed its end, even if the thread of this link has not noticed."""
        poll = select.poll()
        with suppress(ValueError):
            poll.register(self.request, select.POLLRDHUP)
            return bool(poll.poll(0))
        return True

    def handle(self):
        self.server.links.add(self)
        with connect(**self.server.target) as far, suppress(OSError):
            self.request.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := (source := select.select([self.request, far], [], [])[0][0]).recv(1 << 16):
                if self.is_silent:
                    self.has_swallowed = True
                    continue
                self.is_ready |= source is far and data.endswith(b"Z\0\0\0\5I")
                (self.request if source is far else far).sendall(data)
        self.server.links.remove(self)
