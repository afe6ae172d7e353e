"""The Redis engine. The state transitions are the scripts in ``lua/``."""

try:
    import redis as _redis  # noqa: F401 - only checks that it is installed
except ImportError as error:
    raise ImportError(
        f'{error}. Install it with "pip install redis" (the vtrr-django[redis] extra).'
    ) from error
