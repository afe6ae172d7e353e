"""A private RabbitMQ node, which shares no port, file or port mapper with the machine's own."""

import os
import signal
import socket
import subprocess
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from tests import services
from tests.ports import claim_port, give_back
from tests.races.waiting import until

# Debian's command in PATH is a wrapper that switches to the system's user and folders.
_DEBIAN = Path("/usr/lib/rabbitmq/bin/rabbitmq-server")


@contextmanager
def own_rabbitmq(folder, config=""):
    """Start a node with these lines of rabbitmq.conf, and yield its URL."""
    program = str(_DEBIAN) if _DEBIAN.exists() else "rabbitmq-server"
    services.need_program(program)
    with ExitStack() as stack:
        amqp, distribution, mapper = ports = [claim_port() for _ in range(3)]
        for port in ports:
            stack.callback(give_back, port)
        (folder / "rabbitmq.conf").write_text(f"listeners.tcp.1 = 127.0.0.1:{amqp}\n{config}\n")
        env = {
            "PATH": os.environ["PATH"],
            "HOME": folder,
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "ERL_EPMD_PORT": mapper,
            "RABBITMQ_DIST_PORT": distribution,
            "RABBITMQ_NODENAME": f"vtrr{amqp}@localhost",
            "RABBITMQ_CONF_ENV_FILE": folder / "no-environment",
            "RABBITMQ_CONFIG_FILE": folder / "rabbitmq.conf",
            "RABBITMQ_ADVANCED_CONFIG_FILE": folder / "advanced.config",
            "RABBITMQ_ENABLED_PLUGINS_FILE": folder / "plugins",
            "RABBITMQ_MNESIA_BASE": folder / "data",
            "RABBITMQ_LOG_BASE": folder / "logs",
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "-kernel inet_dist_use_interface {127,0,0,1}",
        }
        log = folder / "rabbitmq.log"
        # Otherwise, the node would start a port mapper that outlives it.
        for command, port in [("epmd", mapper), (program, amqp)]:
            process = subprocess.Popen(
                [command],
                env={name: str(value) for name, value in env.items()},
                cwd=folder,
                stdin=subprocess.DEVNULL,
                stdout=stack.enter_context(log.open("ab")),
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )
            stack.enter_context(process)
            stack.callback(os.killpg, process.pid, signal.SIGKILL)
            until(lambda port=port: _listens(port), log.read_text, 120)
        yield f"amqp://127.0.0.1:{amqp}//"


def _listens(port):
    with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
        return True
    return False
