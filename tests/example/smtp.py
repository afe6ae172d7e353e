"""A minimal SMTP server on a loopback port."""

import email
import email.policy
import socketserver
import threading


class SMTPServer(socketserver.TCPServer):
    """Has its port from the start, but refuses connections until :meth:`start` is called.

    Attributes:
        received: The envelope's recipients and the message, for each accepted email.
        refusals: The reply that a command gets the next time, such as ``{"RCPT": "450 Busy"}``.
            The key ``"."`` stands for the end of a message.
    """

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Conversation, bind_and_activate=False)
        self.server_bind()
        self.port = self.server_address[1]
        self.received, self.refusals = [], {}
        self._thread = threading.Thread(target=self.serve_forever, args=[0.01])

    def start(self):
        self.server_activate()
        self._thread.start()

    def server_close(self):
        if self._thread.is_alive():
            self.shutdown()
            self._thread.join()
        super().server_close()


class Conversation(socketserver.StreamRequestHandler):
    def handle(self):
        self.reply("220 Ready")
        recipients = []
        for line in self.rfile:
            command = line[:4].decode().upper()
            if command == "QUIT":
                self.reply("221 Bye")
                return
            if refusal := self.server.refusals.pop(command, None):
                self.reply(refusal)
            elif command == "DATA":
                self.receive_message(recipients)
            else:
                if command == "RCPT":
                    recipients.append(line.decode().partition(":")[2].strip("<>\r\n"))
                self.reply("250 OK")

    def receive_message(self, recipients):
        self.reply("354 Go ahead")
        content = b"".join(line.removeprefix(b".") for line in iter(self.rfile.readline, b".\r\n"))
        refusal = self.server.refusals.pop(".", None)
        if not refusal:
            message = email.message_from_bytes(content, policy=email.policy.default)
            self.server.received.append((recipients, message))
        self.reply(refusal or "250 OK")

    def reply(self, text):
        self.wfile.write(f"{text}\r\n".encode())
