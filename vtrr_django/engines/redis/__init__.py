"""The Redis engine. Lua scripts in ``lua/`` make all state changes."""

try:
    import redis as _redis  # noqa: F401 - only checks that it is installed
except ImportError as error:
    raise ImportError(
        f'{error}. Install it with "pip install redis" (the vtrr-django[redis] extra).'
    ) from error
