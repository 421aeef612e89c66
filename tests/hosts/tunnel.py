"""Carries TCP connections between the loopback interfaces of host and guest, over a virtual serial port.

usage: tunnel.py host|guest PATH PORT

Connections to PORT on this side continue to the same port on the other. The host listens at PATH for QEMU.
"""

import itertools
import os
import socket
import struct
import sys
import threading
from contextlib import suppress

# The connection, its port, and the length of what follows. An empty frame ends one direction.
HEADER = struct.Struct("<IHI")


class Tunnel:
    def __init__(self, reader, writer):
        self.reader, self.writer = reader, writer
        self.lock, self.connections = threading.Lock(), {}

    def send(self, number, port, data):
        with self.lock:
            self.writer.write(HEADER.pack(number, port, len(data)) + data)
            self.writer.flush()

    def forward(self, number, port, connection):
        with suppress(OSError):
            while data := connection.recv(1 << 14):
                self.send(number, port, data)
        self.send(number, port, b"")

    def adopt(self, number, port, connection):
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.connections[number] = connection
        threading.Thread(target=self.forward, args=(number, port, connection), daemon=True).start()

    def accept(self, port, numbers):
        listener = socket.create_server(("127.0.0.1", port))
        for number in numbers:
            self.adopt(number, port, listener.accept()[0])

    def receive(self):
        while len(header := self.reader.read(HEADER.size)) == HEADER.size:
            number, port, length = HEADER.unpack(header)
            data = self.reader.read(length)
            try:
                if not data:
                    self.connections.pop(number).shutdown(socket.SHUT_WR)
                    continue
                if number not in self.connections:
                    self.adopt(number, port, socket.create_connection(("127.0.0.1", port)))
                self.connections[number].sendall(data)
            except KeyError:
                pass
            except OSError:
                self.send(number, port, b"")


def open_link(side, path):
    if side == "guest":
        return os.open(path, os.O_RDWR)
    with socket.create_server(path, family=socket.AF_UNIX) as listener:
        return listener.accept()[0].detach()


side, path, port = sys.argv[1:]
link = open_link(side, path)
with open(link, "rb") as reader, open(os.dup(link), "wb") as writer:
    tunnel, numbers = Tunnel(reader, writer), itertools.count(side == "guest", 2)
    threading.Thread(target=tunnel.accept, args=(int(port), numbers), daemon=True).start()
    tunnel.receive()
