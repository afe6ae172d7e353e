"""The programs behind ``make demo`` and ``make serve``. A real project needs none of this."""
