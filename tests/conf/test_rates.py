"""The settings for rates and other limits that depend on the tenant."""

import pytest

from vtrr_django import ConfigurationError, conf

PLANS = {"acme": "600/m"}


def parse(queue, **top):
    return conf.parse({"QUEUES": {"q": queue}, **top}).queues["q"]


def test_queues_that_name_a_rate_share_one_bucket_in_one_database():
    queues = {"b": {"RATE": "api"}, "a": {"RATE": "api", "DATABASE": "x"}, "api": {"RATE": "5/s"}}
    parsed = conf.parse({"RATES": {"api": "5 per second"}, "QUEUES": queues}).queues
    assert parsed["a"].rate == parsed["b"].rate
    assert (parsed["b"].rate.database, parsed["b"].rate.queues) == ("x", ("a", "b"))
    assert parsed["api"].rate.rate == parsed["a"].rate.rate
    assert parsed["api"].rate.bucket != parsed["a"].rate.bucket


def test_values_can_come_from_the_environment():
    config = parse(
        {"RATE": "api", "PARTITION_RATE": "0.5/s", "PARTITION_LIMIT": {7: "2"}},
        RATES={"api": "None"},
    )
    assert (config.rate, config.partition_rate.text) == (None, "0.5/s")
    assert (config.partition_limit, config.has_plans) == ({"7": 2}, True)
    assert parse({"RATE": "none", "PARTITION_RATE": "none"}) == parse({})
    assert parse({"PARTITION_RATE": f"{__name__}.PLANS"}).partition_rate["acme"].text == "600/m"


@pytest.mark.parametrize(
    ("queue", "rates", "message"),
    [
        ({"RATE": "ocr_api"}, {"ocr-api": "5/s"}, r"'RATE'\]: .* Did you mean 'ocr-api'"),
        ({"RATE": 5}, {}, r"'RATE'\]: Must be a rate such as"),
        ({"RATE": {"acme": "5/s"}}, {}, r"'RATE'\]: Must be a rate such as"),
        ({"RATE": "api"}, {"api": "fast"}, r"\AVTRR\['RATES'\]\['api'\]: Must be a rate[^\n]*\Z"),
        ({}, "5/s", r"VTRR\['RATES'\]: Must be a dictionary"),
        ({"PARTITION_RATE": {"acme": "0/s"}}, {}, r"'PARTITION_RATE'\]\['acme'\]: Must not"),
        ({"PARTITION_RATE": "no.such.function"}, {}, "Could not import"),
    ],
)
def test_invalid_settings(queue, rates, message):
    with pytest.raises(ConfigurationError, match=message):
        parse(queue, RATES=rates)
