from django.conf import settings

from vtrr_django import get_queue

queue = get_queue()


@queue.task
def parse(self, name):
    print(f"parsed {name}")  # noqa: T201


if "own" in settings.VTRR["QUEUES"]:
    own = get_queue("own").task(parse.function)
