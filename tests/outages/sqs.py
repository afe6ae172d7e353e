"""A local mock of the few SQS calls that kombu needs to send and count messages."""

import json
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        server, action = self.server, self.headers["X-Amz-Target"].partition(".")[2]
        server.actions.append(action)
        if server.is_frozen:
            self.close_connection = server.closed.wait()
            return
        count = str(server.actions.count("SendMessage"))
        replies = {
            "ListQueues": {"QueueUrls": [server.queue_url]},
            "GetQueueAttributes": {"Attributes": {"ApproximateNumberOfMessages": count}},
            "SendMessage": {"MessageId": count},
        }
        body = json.dumps(replies[action]).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *args):
        pass


@contextmanager
def mock_sqs(queue):
    """Yield a server with one queue. It records ``actions``, and hangs while ``is_frozen``."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        address = f"127.0.0.1:{server.server_port}"
        # With a host and a key in this URL, boto3 contacts no other server.
        server.broker_url = f"sqs://dummy:dummy@{address}"
        server.queue_url = f"http://{address}/0/{queue}"
        server.actions, server.is_frozen, server.closed = [], False, threading.Event()
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield server
        finally:
            server.closed.set()
            server.shutdown()
