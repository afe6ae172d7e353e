"""The entry point of ``make serve``."""

import sys

from example_project.demo.serve import main

if __name__ == "__main__":
    sys.exit(main())
