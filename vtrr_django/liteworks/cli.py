"""The ``vtrr`` console script."""

from __future__ import annotations

import os
import sys
from argparse import ArgumentParser
from pathlib import Path

from django.core.management import CommandError, call_command, load_command_class

from vtrr_django import __version__
from vtrr_django.exceptions import VTRRError
from vtrr_django.liteworks.files import check_data_dir
from vtrr_django.liteworks.queues import MAX_QUEUES
from vtrr_django.liteworks.server import Server, use_directory


def main() -> None:
    """Run the subcommand named on the command line."""
    parser = _parser()
    options, remaining = parser.parse_known_args()
    try:
        if options.command == "import":
            _import(options.data_dir, remaining)
        else:
            options = parser.parse_args()
            server = Server(
                data_dir=options.data_dir,
                host=options.host,
                port=options.port,
                secret=options.secret,
                completed_retention=options.completed_retention,
            )
            server.run(options.verbosity)
    except (CommandError, VTRRError) as error:
        sys.exit(f"vtrr: error: {error}")


def _import(data_dir: str, arguments: list[str]) -> None:
    """Run ``vtrr_import_liteworks``, whose options are only known once Django is set up."""
    use_directory(check_data_dir(data_dir), completed_retention=None)
    from vtrr_django.contrib.liteworks.source import open_file  # noqa: PLC0415 - needs models

    command = load_command_class("vtrr_django", "vtrr_import_liteworks")
    parser = ArgumentParser("vtrr import", description=command.help, conflict_handler="resolve")
    command.add_arguments(parser)  # type: ignore[arg-type]
    _add_data_dir(parser)
    parser.add_argument(
        "--queue", metavar="NAME", help="Default: the file's name without its extension."
    )
    options = parser.parse_args(arguments)
    with open_file(options.file):  # Check the file before a queue is created for it.
        queue = [] if options.queue else [f"--queue={Path(options.file).stem}"]
    call_command(command, *queue, *arguments)


def _parser() -> ArgumentParser:
    parser = ArgumentParser("vtrr", description="Fair job queues without a Django project.")
    parser.add_argument("--version", action="version", version=__version__)
    commands = parser.add_subparsers(dest="command", required=True)
    serve = commands.add_parser(
        "serve",
        help="Serve the HTTP API and the dashboard.",
        description=(
            "Serves the HTTP API and the dashboard. Each queue is a SQLite file that is created "
            f"on first use, up to {MAX_QUEUES} queues."
        ),
    )
    _add_data_dir(serve)
    serve.add_argument(
        "--host",
        default="",
        help="The address to listen on. Default: all IPv4 addresses. Without a secret, the server "
        "always listens on loopback only.",
    )
    serve.add_argument(
        "--port", type=int, default=8000, help="Use 0 to pick a free port. Default: 8000."
    )
    serve.add_argument(
        "--secret",
        default=os.environ.get("VTRR_SECRET"),
        help="The secret that clients need. Default: the VTRR_SECRET environment variable, which "
        "keeps it out of the process list.",
    )
    serve.add_argument(
        "--completed-retention",
        type=int,
        default=1000,
        metavar="N",
        help="The number of completed jobs to keep per queue. Default: 1000.",
    )
    serve.add_argument(
        "-v", "--verbosity", type=int, choices=range(4), default=1, help="Use 2 to log requests."
    )
    _add_data_dir(commands.add_parser("import", help="Import a liteworks file.", add_help=False))
    return parser


def _add_data_dir(parser: ArgumentParser) -> None:
    parser.add_argument(
        "--data-dir",
        default="data",
        metavar="DIR",
        help="The directory of the queue files. It is created if needed. Default: ./data.",
    )
