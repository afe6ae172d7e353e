"""The programs behind ``make demo`` and ``make serve``. A real project needs none of this."""

import sys

if sys.platform == "win32":  # These scripts need process groups, signals and inherited sockets.
    sys.exit("The demo is not supported on Windows. Use WSL, or follow the README's quick start.")
