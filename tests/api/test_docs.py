"""Run the examples of the HTTP API and client pages against a real server."""

import os
import re
import subprocess
from typing import Any

import pytest

from tests import launcher, services
from tests.docs.pages import blocks, read
from vtrr_django.api.routes import ENDPOINTS
from vtrr_django.domain.http.signature import canonical, sign

HTTP = read("reference/http")
[SECRET] = re.findall(r"For the secret\s`(.+?)`", HTTP)


@pytest.mark.extended
def test_the_curl_and_client_examples(serve):
    for program in ("bash", "curl", "openssl"):
        services.need_program(program)
    server = serve(vtrr={"SECRET": SECRET, "QUEUES": {"default": {}}})

    def with_address(script):
        assert script.count("http://127.0.0.1:8000") == 1
        return script.replace("http://127.0.0.1:8000", server.address)

    script = "".join(blocks("reference/http", "bash"))
    responses = re.findall(r"^# (.*)$", script, re.MULTILINE)
    env = {"PATH": os.environ["PATH"], "SECRET": SECRET}
    out = subprocess.check_output(
        ["bash", "-c", with_address(script)], env=env, text=True, timeout=120
    )
    assert out.replace("\n", "") == "".join(responses)
    [client] = blocks("reference/client", "python")
    ended = launcher.run("-c", with_address(client), env=dict.fromkeys(os.environ) | env)
    assert (ended.status, ended.out) == (0, "Emailing ann@example.com\n"), ended.err


def test_the_worked_example_of_a_signature_is_right():
    [message] = re.findall(r"```text\n(POST\n.*?)\n```", HTTP, re.DOTALL)
    [signature] = re.findall(r"`([0-9a-f]{64})`", HTTP)
    method, path, query, timestamp, nonce, body = message.split("\n")
    built = canonical(method, path, query, timestamp=timestamp, nonce=nonce, body=body.encode())
    assert built == message.encode()
    assert sign(SECRET, built) == signature


def test_the_table_names_every_request():
    said: set[tuple[Any, str]] = set()
    for cell in re.findall(r"^\| (`(?:GET|POST|DELETE|PATCH) .*?) \|", HTTP, re.MULTILINE):
        method, _, first = re.findall(r"`(.*?)`", cell)[0].partition(" ")
        said |= {
            (method, path.partition("?")[0]) for path in (first, *re.findall(r"`(/.*?)`", cell))
        }
    known = {(one.method, one.path) for one in ENDPOINTS}
    assert said == known | {("GET", "/"), ("GET", "/openapi.json")}
