from vtrr_django import get_queue

queue = get_queue()


@queue.task
def parse(self, name):
    print(f"parsed {name}")  # noqa: T201
