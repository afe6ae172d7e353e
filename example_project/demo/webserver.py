"""Serve the site on an inherited socket, whose file descriptor is the only argument.

This only needs Django. In production, use a server such as ``gunicorn example_project.wsgi``.
"""

from __future__ import annotations

import socket
import sys

from django.core.servers.basehttp import ThreadedWSGIServer, WSGIRequestHandler

from example_project.wsgi import application


def serve(listener: socket.socket) -> None:
    server = ThreadedWSGIServer(listener.getsockname(), WSGIRequestHandler, bind_and_activate=False)
    server.socket.close()
    server.socket = listener
    server.server_name, server.server_port = listener.getsockname()
    server.setup_environ()
    server.set_app(application)
    server.serve_forever()


if __name__ == "__main__":
    serve(socket.socket(fileno=int(sys.argv[1])))
