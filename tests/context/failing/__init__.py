"""An app whose jobs fail. Importing it makes Sentry write its events to a file."""

from functools import partial

import sentry_sdk
from sentry_sdk.transport import Transport

from tests.context.project.telemetry import write


class EventFile(Transport):
    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            write("events", **event)


sentry_sdk.init = partial(sentry_sdk.init, transport=EventFile())
