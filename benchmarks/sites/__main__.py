"""The child process. It reads calls and writes results as JSON lines, and exits on an error."""

from __future__ import annotations

import importlib
import json
import os
import sys

import django


def main() -> None:
    replies = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)  # Keep the output of commands out of the results.
    django.setup()
    driver = importlib.import_module("benchmarks.sites.driver")
    stores = importlib.import_module("benchmarks.sites.stores")
    functions = vars(stores) | vars(driver) | vars(driver.library)
    for line in sys.stdin:
        name, arguments = json.loads(line)
        print(json.dumps(functions[name](**arguments)), file=replies, flush=True)


main()
