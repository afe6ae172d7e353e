import json
import os
from importlib import import_module

from opentelemetry.sdk.trace import SpanProcessor

from tests.context.project.telemetry import provider, write


def sentry():
    import sentry_sdk
    from sentry_sdk.integrations.logging import LoggingIntegration
    from sentry_sdk.transport import Transport

    class Files(Transport):
        def capture_envelope(self, envelope):
            for item in envelope.items:
                data = json.loads(item.get_bytes())
                if item.type == "event":
                    write("events", text=data["logentry"]["message"])
                elif item.type == "span":
                    for span in data["items"]:
                        op = span["attributes"].get("sentry.op", {}).get("value", "")
                        if op.startswith(("db", "http.client")):
                            write("calls", text=span["name"], at=span["end_timestamp"])

    integrations = [LoggingIntegration(event_level="ERROR")]
    sentry_sdk.init(transport=Files(), traces_sample_rate=1, integrations=integrations)


def opentelemetry():
    class File(SpanProcessor):
        def on_end(self, span):
            write("calls", text=span.attributes.get("db.statement", span.name), at=span.end_time)

    provider.add_span_processor(File())
    for name in ("SQLite3", "Redis", "HTTPXClient"):
        package = name.lower().removesuffix("client")
        module = import_module(f"opentelemetry.instrumentation.{package}")
        getattr(module, f"{name}Instrumentor")().instrument()


globals()[os.environ["VTRR_TEST_SDK"]]()
