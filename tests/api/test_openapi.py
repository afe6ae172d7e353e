"""The OpenAPI document matches the API."""

import json
import re

import pytest
from django.test import Client
from django.urls import include, path, resolve
from django.urls.exceptions import Resolver404

from tests import services
from vtrr_django.api import urls
from vtrr_django.api.openapi import document
from vtrr_django.api.routes import ENDPOINTS
from vtrr_django.domain.job import OutcomeKind
from vtrr_django.domain.job.unique_keys import PREFIXES
from vtrr_django.tasks.job_options import ITEM_KEYS


@pytest.fixture
def jsonschema_rs():
    return services.need_package("jsonschema_rs")


DOCUMENT = document()

urlpatterns = [path("deep/down/", include("vtrr_django.api.urls"))]


def test_every_route_is_described_but_those_of_the_page_and_the_document():
    described = {one.name for one in ENDPOINTS}
    routes = {str(one.name) for one in urls.urlpatterns}
    assert routes - described == {"dashboard", "openapi"}
    for operation in ENDPOINTS:
        address = operation.path.replace("{queue}", "q").replace("{id}", "a/b")
        assert resolve(address, "vtrr_django.api.urls")
    with pytest.raises(Resolver404):
        resolve("/nothing", "vtrr_django.api.urls")


@pytest.mark.parametrize("operation", ENDPOINTS, ids=lambda one: one.name)
def test_each_operation_matches_its_endpoint(operation):
    described = DOCUMENT["paths"][operation.path][operation.method.lower()]
    query = {one["name"] for one in described.get("parameters", []) if one["in"] == "query"}
    assert operation.query.__required_keys__ <= query == set(operation.query.__annotations__)
    assert described["operationId"] == operation.name
    optional = [{}, *DOCUMENT["paths"]["/queues"]["get"]["security"]]
    assert (described["security"] == optional) == operation.public
    assert str(operation.status) in described["responses"]
    assert all(one["description"] for one in described["responses"].values())
    assert ("requestBody" in described) == (operation.method in {"POST", "PATCH"})


def undescribed(node):
    if isinstance(node, dict):
        yield from (
            key for key, one in node.get("properties", {}).items() if "description" not in one
        )
        node = [child for key, child in node.items() if key != "not"]
    if isinstance(node, list):
        for child in node:
            yield from undescribed(child)


def test_every_field_has_a_description():
    assert list(undescribed(DOCUMENT)) == []


def test_requests_accept_every_job_option_and_outcome():
    schemas = DOCUMENT["components"]["schemas"]
    job, outcome = schemas["Job"]["properties"], schemas["Outcome"]["properties"]
    assert set(ITEM_KEYS) <= set(job)
    assert set(job["unique"]["anyOf"][0]["enum"]) == set(PREFIXES)
    assert set(outcome["kind"]["enum"]) == {kind.value for kind in OutcomeKind}


def test_operation_names_are_unique():
    names = [one.name for one in ENDPOINTS]
    assert len(names) == len(set(names))


def test_schemas_and_references_are_valid(jsonschema_rs):
    schemas = DOCUMENT["components"]["schemas"]
    for schema in schemas.values():
        jsonschema_rs.meta.validate(schema)
    referred = set(re.findall(r'"#/components/schemas/(\w+)"', json.dumps(DOCUMENT)))
    assert referred == set(schemas)


@pytest.mark.parametrize(
    ("name", "good", "bad"),
    [
        ("Job", {"task": "t", "id": "a/b"}, {"task": "t", "id": "a b"}),
        ("Job", {"task": "t", "delay": 1, "scheduled_at": None}, {"task": "a\x1f"}),
        ("Job", {"task": "t", "args": [[{"a": [None]}]]}, {"task": "t", "args": ["\x00"]}),
        (
            "Job",
            {"task": "t", "scheduled_at": "2030-01-01T00:00:00Z"},
            {"task": "t", "scheduled_at": "2030-01-01T00:00:00Z", "delay": 1},
        ),
        *(
            (
                "Job",
                {"task": "t", "scheduled_at": f"{good}-06-01T00:00:00Z"},
                {"task": "t", "scheduled_at": f"{bad}-06-01T00:00:00Z"},
            )
            for good, bad in ((1970, 1969), (2199, 2200))
        ),
        ("Job", {"task": "t", "kwargs": {"": {}}}, {"task": "t", "kwargs": {"\x00": 1}}),
        ("Requeue", {"ids": ["a"], "limit": None}, {"ids": ["a"], "limit": 1}),
        ("Requeue", {"limit": 1}, {"limit": None}),
        ("Release", {"action": "release", "token": "x"}, {"action": "ack", "token": "x"}),
    ],
)
def test_schemas_say_what_the_api_does(jsonschema_rs, name, good, bad):
    whole = {"$ref": f"#/components/schemas/{name}", "components": DOCUMENT["components"]}
    validator = jsonschema_rs.validator_for(whole)
    assert validator.is_valid(good)
    assert not validator.is_valid(bad)


@pytest.mark.stores("sqlite")
def test_the_document_is_public_and_reveals_no_settings(api, settings):
    settings.VTRR = {**settings.VTRR, "SECRET": "hush-hush"}
    found = api.send("GET", "/openapi.json")
    assert found.status == 200
    assert found.body == json.loads(json.dumps(DOCUMENT))
    assert api.name not in json.dumps(found.body)
    assert "hush-hush" not in json.dumps(found.body)


def test_the_server_url_is_where_the_api_is_mounted(settings):
    settings.ROOT_URLCONF = __name__
    settings.MIDDLEWARE = []
    client = Client(HTTP_HOST="localhost")
    told = client.get("/deep/down/openapi.json").json()
    assert told["servers"] == [{"url": "/deep/down"}]
    told = client.get("/deep/down/openapi.json", SCRIPT_NAME="/app").json()
    assert told["servers"] == [{"url": "/app/deep/down"}]
