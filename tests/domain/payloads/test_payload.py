from __future__ import annotations

import collections
import dataclasses
import enum
import json
import math
import sys
from types import SimpleNamespace

import pytest
from django.contrib.auth.models import Group
from hypothesis import given
from hypothesis import strategies as st

from tests.errors import invalid
from tests.oversized import cycle, doubled
from vtrr_django.domain.payloads import payload
from vtrr_django.domain.payloads.payload import dump_payload, dump_result, load_payload
from vtrr_django.domain.values import describe
from vtrr_django.exceptions import ValidationError

MIB = 1024 * 1024
BAD_CHARACTERS = st.characters(categories=["Cs"]) | st.just("\0")

texts = st.text(st.characters(exclude_categories=["Cs"], exclude_characters="\0"), max_size=8)
scalars = (
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats(allow_nan=False, allow_infinity=False)
    | texts
)


def containers(children, keys=texts):
    return st.lists(children, max_size=4) | st.dictionaries(keys, children, max_size=4)


values = st.recursive(scalars, containers, max_leaves=12)


class Colour(enum.StrEnum):
    RED = "red"


class Size(enum.IntEnum):
    BIG = 3


class Plain(enum.Enum):
    ONE = 1


class Safe(str):  # what Django's SafeString is
    __slots__ = ()


class Count(int):
    pass


class Real(float):
    pass


class Rows(list):
    pass


class LastOnly(dict):
    """Like Django's QueryDict: holds lists, shows the last of each."""

    def items(self):
        return [(key, value[-1]) for key, value in super().items()]


def never_equal(base):
    return type("Unequal", (base,), {"__ne__": lambda self, other: True})


@dataclasses.dataclass
class Note:
    text: str


def typed(value):
    """Return ``value`` in a form in which equal means the same types too (1, 1.0 and True)."""
    if isinstance(value, list):
        return [typed(item) for item in value]
    if isinstance(value, dict):
        return {key: typed(item) for key, item in value.items()}
    return type(value), repr(value)


def dump(args, kwargs=None, **options):
    return dump_payload(args, {} if kwargs is None else kwargs, **{"max_bytes": MIB, **options})


def refusal(args, kwargs=None, **options):
    with pytest.raises(ValidationError) as caught:
        dump(args, kwargs, **options)
    str(caught.value).encode()  # can be logged: no lone surrogate in it
    return caught.value.path, caught.value.problem


def nest(depth, kind=list):
    value = kind()
    for _ in range(depth - 1):
        value = [value] if kind is list else {"a": value}
    return value


# -- what comes back equal ------------------------------------------------------------


@pytest.mark.extended
@given(st.lists(values, max_size=4), st.dictionaries(texts, values, max_size=4))
def test_a_payload_comes_back_equal(args, kwargs):
    text = dump(args, kwargs)
    assert typed(list(load_payload(text))) == typed([args, kwargs])
    assert load_payload(text.encode()) == (args, kwargs)


@pytest.mark.parametrize(
    "value",
    [
        -0.0,
        2**63,
        130775545883395173,
        10**4300 - 1,
        -(10**4300) + 1,
        1e308,
        5e-324,
        {"a": [], "b": {}},
        "\u2028\u2029",
        "\U0001f600",
        "\x01\x1f\x7f\x9f\\ \" '",
        "\\u0000",
        r"\\u0000",
        {"\\u0000": 1},
        {"": {"odd key": None}},
        True,
        1,
        1.0,
    ],
    ids=describe,  # str() of the longest integers is refused by Python
)
def test_hard_values_come_back_equal(value):
    args, kwargs = load_payload(dump([value], {"value": value}))
    assert typed(args) == typed([value])
    assert typed(kwargs) == typed({"value": value})


def test_args_may_be_a_tuple():
    point = collections.namedtuple("point", "x y")
    assert load_payload(dump((1, "a"))) == ([1, "a"], {})
    assert load_payload(dump(point(1, [2]))) == ([1, [2]], {})


@pytest.mark.parametrize(
    "value",
    [
        Safe("<b>"),
        Count(7),
        Real(1.5),
        Rows([1, Rows()]),
        collections.OrderedDict(a=[1]),
        collections.defaultdict(list, a=[1]),
        collections.Counter("aab"),
        {Safe("key"): 1},
    ],
)
def test_a_subclass_that_equals_its_plain_value_is_accepted(value):
    args, _ = load_payload(dump([value]))
    assert args == [value]


def test_kwargs_may_be_a_subclass_of_dict():
    assert load_payload(dump([], collections.OrderedDict(a=1))) == ([], {"a": 1})


@pytest.mark.parametrize("args", [[], ("key",), [nest(30), "é", None], ["x" * 10_000, 1.5]])
def test_an_ordinary_payload_is_not_looked_at_twice(monkeypatch, args):
    # The second look is ten times slower, and 10,000 jobs may come in one call.
    monkeypatch.setattr(payload, "_inspect", None)
    assert dump(args, {"a": {"b": [True]}})


# -- what is refused, and where ---------------------------------------------------------

# The value, the path of its invalid part, and a term that the message must contain.

REFUSED = [
    (math.nan, "", "NaN"),
    (math.inf, "", "Infinity"),
    (-math.inf, "", "Infinity"),
    (Real("nan"), "", "NaN"),
    ({"rows": [math.nan]}, ".rows[0]", "NaN"),
    ([{"a": 1}, {"odd key": [0, math.nan]}], '[1]["odd key"][1]', "NaN"),
    ({"x" * 40: math.nan}, "." + "x" * 40, "NaN"),
    ({"x" * 50: math.nan}, '["' + "x" * 40 + '..."]', "NaN"),
    ({"a": {1: 2}}, ".a", "key"),
    ({None: 2}, "", "key"),
    ({("a", "b"): 2}, "", "key"),
    ({Size.BIG: 2}, "", "key"),
    ("ab\0", "", "NUL"),
    ({"a\0": 1}, r'["a\u0000"]', "NUL"),
    ("é\ud800", "", "surrogate"),
    ({"\udfff": 1}, r'["\udfff"]', "surrogate"),
    (Safe("\0"), "", "NUL"),
    ([(1, {2})], "[0][1]", "set"),
    ({1, 2}, "", "set"),
    (frozenset(), "", "frozenset"),
    (b"x", "", "base64"),
    (Plain.ONE, "", ".value"),
    (Note("x"), "", "handler"),
    (Group(pk=1), "", ".pk"),
    (SimpleNamespace(_meta=1, pk=2), "", "primary key"),
    (SimpleNamespace(_meta=1), "", "SimpleNamespace"),
    (SimpleNamespace(pk=1), "", "SimpleNamespace"),
    (object(), "", "object"),
    (1j, "", "complex"),
    (10**4300, "", "4,300"),
    (-(10**4300), "", "string"),
    (LastOnly(a=[1, 2]), "", "LastOnly"),
    (never_equal(str)("a"), "", "str"),
    (never_equal(int)(1), "", "int"),
    (never_equal(float)(1), "", "float"),
    (never_equal(list)(), "", "Unequal"),
    (cycle(), "[0][0].again" * 10, "30"),
]


@pytest.mark.parametrize(("value", "path", "problem"), REFUSED, ids=describe)
def test_a_culprit_is_named(value, path, problem):
    for args, kwargs, root in (
        ([1, "a", value], {}, "args[2]"),
        ((value,), {}, "args[0]"),
        ([Safe("slow path")], {"good": [1], "bad": value}, "kwargs.bad"),
        ([], {"odd key": value}, 'kwargs["odd key"]'),
    ):
        found, said = refusal(args, kwargs)
        assert found == root + path
        assert problem in said
        assert refusal(args, kwargs, path="tasks[3]") == (f"tasks[3].{found}", said)


def test_the_first_culprit_in_reading_order_is_named():
    assert refusal([[1, math.nan], math.inf], {"a": math.nan})[0] == "args[0][1]"


@pytest.mark.parametrize("args", ["abc", None, {"a": 1}, {1}, iter([1]), 5])
def test_args_are_a_list_or_a_tuple(args):
    assert refusal(args)[0] == "args"


@pytest.mark.parametrize("kwargs", [[], None, "abc"])
def test_kwargs_are_a_dict(kwargs):
    with invalid("tasks[0].kwargs"):
        dump_payload([], kwargs, max_bytes=MIB, path="tasks[0]")


def test_kwargs_have_string_keys():
    assert refusal([], {1: 2})[0] == "kwargs"


@pytest.mark.parametrize("kind", [list, dict])
def test_thirty_levels_are_accepted_and_one_more_is_not(kind):
    good = nest(30, kind)
    assert load_payload(dump([good], {"a": good})) == ([good], {"a": good})
    path, problem = refusal([nest(31, kind)])
    assert path == "args[0]" + ("[0]" if kind is list else ".a") * 30
    assert "30" in problem
    assert refusal([], {"a": nest(31, kind)})[0].startswith("kwargs.a")


def test_depth_is_the_same_where_the_slow_path_decides():
    assert dump([Safe(), nest(30)])
    assert "30" in refusal([Safe(), nest(31)])[1]


@pytest.mark.parametrize("kind", [list, dict])
def test_extreme_nesting_is_refused(kind):
    assert "30" in refusal([nest(100_000, kind)])[1]


def test_a_structure_that_unfolds_beyond_bounds_is_refused_at_once():
    path, problem = refusal([doubled(28, value=[1, 2])])
    assert path == "payload"
    assert "MAX_PAYLOAD_BYTES" in problem


@pytest.mark.parametrize("item", [[], {}, 1, True, [[]] * 1000, "x" * 10])
def test_what_is_wide_is_refused_without_a_look_at_each(monkeypatch, item):
    monkeypatch.setattr(payload, "_inspect", None)
    value = [item] * 1_000_000
    monkeypatch.setattr(payload, "_encode", None)
    assert "MAX_PAYLOAD_BYTES" in refusal([value])[1]


@pytest.mark.parametrize("word", ["x", "é", "\U0001f600", Safe("y"), '"'])
def test_the_limit_counts_bytes_of_utf8(word):
    args = [word * 100]
    size = len(dump(args).encode())
    assert dump(args, max_bytes=size)
    path, problem = refusal(args, max_bytes=size - 1)
    assert path == "payload"
    assert all(str(part) in problem for part in ("MAX_PAYLOAD_BYTES", size - 1, size))
    assert refusal(args, max_bytes=1, path="tasks[7]")[0] == "tasks[7]"


@pytest.fixture
def digits():
    before = sys.get_int_max_str_digits()
    yield sys.set_int_max_str_digits
    sys.set_int_max_str_digits(before)


@pytest.mark.parametrize("limit", [0, 10_000])
def test_the_digits_of_an_integer_are_limited_in_every_process(digits, limit):
    digits(limit)
    good, bad = 10**4299, 10**4300
    assert json.loads(dump([good]))["args"] == [good]
    assert "4,300" in refusal([bad])[1]
    assert "4,300" in refusal([Safe(), bad])[1]


def test_a_process_with_a_lower_limit_of_digits_refuses_earlier(digits):
    digits(700)
    assert dump([10**699])
    assert "700" in refusal([10**700])[1]


def is_good(value, depth=0):
    """Say what the rule says, as simply as can be: the oracle of the test below."""
    if isinstance(value, str):
        return not any(c == "\0" or 0xD800 <= ord(c) <= 0xDFFF for c in value)
    if isinstance(value, float):
        return math.isfinite(value)
    if isinstance(value, (list, tuple)):
        return depth <= 30 and all(is_good(item, depth + 1) for item in value)
    if isinstance(value, dict):
        return depth <= 30 and all(
            isinstance(key, str) and is_good(key) and is_good(item, depth + 1)
            for key, item in value.items()
        )
    return value is None or isinstance(value, int)


dirt = (
    st.sampled_from([math.nan, math.inf, Colour.RED, Size.BIG, (), (1,), b"", {1}, 1j])
    | st.sampled_from([Safe("s"), Safe("\0"), Count(1), Real(2), Rows([1]), Rows([math.nan])])
    | st.text(BAD_CHARACTERS | st.characters(), max_size=3)
    | st.integers(28, 33).map(nest)
)
keys = texts | st.sampled_from([1, None, Safe("k"), Colour.RED, "\0", "\udead", "\\u0000"])
dirty = st.recursive(scalars | dirt, lambda below: containers(below, keys), max_leaves=8)


@given(st.lists(dirty, max_size=3), st.dictionaries(texts, dirty, max_size=2))
def test_exactly_what_the_rule_says_is_accepted(args, kwargs):
    if is_good(args) and is_good(kwargs):
        assert list(load_payload(dump(args, kwargs))) == json.loads(json.dumps([args, kwargs]))
    else:
        path, _ = refusal(args, kwargs)
        assert path.startswith(("args", "kwargs"))


@given(values | st.lists(st.integers(0, 9) | st.sampled_from([Count(16), Rows([1])])))
def test_a_result_of_exactly_the_limit_is_accepted(value):
    # Unlike a payload, a result has no envelope that would hide an overestimate.
    text = json.dumps(value, ensure_ascii=False, separators=(",", ":"))
    assert dump_result(value, max_bytes=len(text.encode())) == text


# -- reading ---------------------------------------------------------------------------


def test_keys_beside_args_and_kwargs_are_ignored():
    assert load_payload('{"task_name": "t", "args": [1], "kwargs": {"a": 2}}') == ([1], {"a": 2})


@pytest.mark.parametrize(
    "text",
    [
        "",
        "[",
        "[]",
        "null",
        "{}",
        '{"args": []}',
        '{"args": {}, "kwargs": {}}',
        '{"args": [], "kwargs": []}',
        b"\xff\xfe\xfd",
        *('"swordfish"', '["swordfish"]', '{"args": "swordfish"}', "swordfish"),
        "[" * 100_000,
        '{"args": [' + "1" * 5000 + '], "kwargs": {}}',
    ],
    ids=lambda text: repr(text[:30]),
)
def test_an_invalid_payload_is_rejected_but_not_quoted(text):
    with invalid("payload") as caught:
        load_payload(text)
    assert len(str(caught.value)) < 300
    assert "swordfish" not in str(caught.value)
