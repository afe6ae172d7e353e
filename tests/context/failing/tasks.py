import sentry_sdk

from tests.context.project import celery  # noqa: F401
from vtrr_django import JobStopped, get_queue


@get_queue("default").task(max_retries=1)
def fail(self, how):
    class Unpicklable(Exception):
        pass

    sentry_sdk.add_breadcrumb(category="shop", message=how)
    match how:
        case "succeeds":
            sentry_sdk.set_user({"id": "ann"})
        case "retried":
            raise self.retry(exc=KeyError(), countdown=0)
        case "stopped":
            raise JobStopped
        case "huge":
            raise ValueError("x" * 200_000)
        case "unpicklable":
            raise Unpicklable
        case _:
            raise KeyError
