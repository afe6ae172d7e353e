"""Storage engines. ``base`` defines the contract that ``sql`` and ``redis`` implement."""
