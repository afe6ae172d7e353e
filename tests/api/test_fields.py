"""Validation of query parameters."""

import pytest

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("echoes")]


@pytest.mark.parametrize(("query", "path"), [("n=1&n=1", "n"), ("texts=1", "texts")])
def test_repeated_and_unknown_parameters_are_refused(signed, query, path):
    response = signed.get("/who", query=query)
    assert (response.status_code, response.json()["path"]) == (400, path)


def test_more_parameters_than_django_takes_are_refused(signed):
    answered = signed.get("/who", query="&".join(f"n={n}" for n in range(1001)))
    assert answered.status_code == 400
    assert "error" in answered.json()


@pytest.mark.parametrize(
    ("text", "number"), [("1", 1), ("10", 10), ("07", 7), ("1.0", 1), ("1e0", 1)]
)
def test_a_number_in_a_query(signed, text, number):
    answered = signed.delete("/jobs/x", query=f"n={text}&seconds={text}")
    assert answered.json() == {"n": number, "seconds": float(number), "id": "x"}


@pytest.mark.parametrize(
    "text",
    [
        "0",
        "11",
        "1.5",
        "1e9",
        "1e999",
        "x",
        "+1",
        "%201",
        "1_0",
        "%D9%A3",
        "NaN",
        "9" * 5000,
        "%00",
    ],
    ids=lambda text: text[:10],
)
def test_an_invalid_number_is_refused(signed, text):
    answered = signed.delete("/jobs/x", query=f"n={text}")
    assert answered.status_code == 400
    assert answered.json()["path"] == "n"
