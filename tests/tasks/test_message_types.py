from __future__ import annotations

import datetime as dt
import enum
import json
import sys
import traceback
import typing
from dataclasses import InitVar, dataclass, field, make_dataclass
from decimal import Decimal
from typing import Any, ClassVar, Literal, NewType, Optional, Union
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.errors import invalid
from vtrr_django.domain.payloads.payload import dump_payload, load_payload
from vtrr_django.exceptions import ValidationError
from vtrr_django.tasks.message_types import (
    check_message,
    decode,
    encode,
    message_name,
)

Address = NewType("Address", str)


class Colour(enum.Enum):
    RED = "red"
    NONE = None
    MANY = 7


class Size(enum.IntEnum):
    SMALL = 1
    BIG = 2


class Access(enum.Flag):
    READ = 1
    WRITE = 2


class Moment(enum.Enum):
    START = dt.date(2024, 1, 1)


@dataclass
class SendEmail:
    to: str
    subject: str = "Hi"


@dataclass(frozen=True)
class Card:
    number: str


@dataclass(frozen=True)
class Transfer:
    iban: str
    reference: str | None = None


@dataclass
class Everything:
    text: str
    count: int
    ratio: float
    flag: bool
    nothing: None
    anything: Any
    moment: dt.datetime
    day: dt.date
    clock: dt.time
    length: dt.timedelta
    price: Decimal
    ident: UUID
    colour: Colour
    size: Size
    access: Access
    mode: Literal["fast", "slow", 3, True, None]
    address: Address
    annotated: typing.Annotated[int, "units"]
    card: Card
    perhaps: Card | None
    optional: Optional[int]  # noqa: UP045 - both spellings are supported
    mixed: Union[int, str, list[int], None]  # noqa: UP007
    paid: Card | Transfer | None
    later: dt.datetime | int | dict[str, dt.date]
    rows: list[list[Card]]
    days: dict[str, list[dt.date]]
    pair: tuple[int, dt.date]
    many: tuple[dt.date, ...]
    tags: set[str]
    cards: frozenset[Card]
    bare_list: list
    bare_dict: dict
    bare_tuple: tuple


texts = st.text(st.characters(exclude_categories=["Cs"], exclude_characters="\0"), max_size=5)
floats = st.floats(allow_nan=False, allow_infinity=False)
# Whole seconds: datetime.fromisoformat() drops an offset of less.
offsets = st.integers(-86_399, 86_399).map(lambda s: dt.timezone(dt.timedelta(seconds=s)))
moments = st.datetimes(timezones=st.none() | offsets)
durations = st.timedeltas(dt.timedelta(days=-98_000), dt.timedelta(days=98_000))
json_values = st.recursive(
    st.none() | st.booleans() | st.integers() | floats | texts,
    lambda below: st.lists(below, max_size=2) | st.dictionaries(texts, below, max_size=2),
    max_leaves=4,
)
cards = st.builds(Card, number=texts)
transfers = st.builds(Transfer, iban=texts, reference=st.none() | texts)
everything = st.builds(
    Everything,
    text=texts,
    count=st.integers(),
    ratio=floats | st.integers(),
    flag=st.booleans(),
    nothing=st.none(),
    anything=json_values,
    moment=moments,
    day=st.dates(),
    clock=st.times(timezones=st.none() | offsets),
    length=durations | st.sampled_from([dt.timedelta.min, dt.timedelta(days=10**9 - 1)]),
    price=st.decimals(allow_nan=False),
    ident=st.uuids(),
    colour=st.sampled_from(Colour),
    size=st.sampled_from(Size),
    access=st.sampled_from([Access(0), Access.READ, Access.READ | Access.WRITE]),
    mode=st.sampled_from(["fast", "slow", 3, True, None]),
    address=texts,
    annotated=st.integers(),
    card=cards,
    perhaps=st.none() | cards,
    optional=st.none() | st.integers(),
    mixed=st.none() | st.integers() | texts | st.lists(st.integers(), max_size=2),
    paid=st.none() | cards | transfers,
    later=moments | st.integers() | st.dictionaries(texts, st.dates(), max_size=2),
    rows=st.lists(st.lists(cards, max_size=2), max_size=2),
    days=st.dictionaries(texts, st.lists(st.dates(), max_size=2), max_size=2),
    pair=st.tuples(st.integers(), st.dates()),
    many=st.lists(st.dates(), max_size=2).map(tuple),
    tags=st.sets(texts, max_size=3),
    cards=st.frozensets(cards, max_size=3),
    bare_list=st.lists(json_values, max_size=2),
    bare_dict=st.dictionaries(texts, json_values, max_size=2),
    bare_tuple=st.lists(json_values, max_size=2).map(tuple),
)


def travel(message, cls=None):
    """Return what a worker gets to see of ``message``."""
    args, _ = load_payload(dump_payload([encode(message)], {}, max_bytes=10**6))
    return decode(cls or type(message), args[0])


def invalid_field(call, *args, **options):
    """Return the path of the field that the call rejects."""
    with pytest.raises(ValidationError) as caught:
        call(*args, **options)
    return caught.value.path


def message(name, annotation, **options):
    """Return a message class with one field, ``value``."""
    return make_dataclass(name, [("value", annotation)], **options)


# -- what comes back --------------------------------------------------------------------


@given(everything)
def test_a_message_comes_back_equal(sent):
    got = travel(sent)
    assert got == sent
    # 1, 1.0 and True are equal, but not the same.
    assert json.dumps(encode(got)) == json.dumps(encode(sent))


def test_the_json_is_what_the_documentation_says():
    cls = make_dataclass(
        "M",
        [
            ("at", dt.datetime),
            ("length", dt.timedelta),
            ("short", dt.timedelta),
            ("price", Decimal),
            ("size", Size),
            ("tags", set[str]),
            ("card", Card),
            ("paid", Card | Transfer),
        ],
    )
    sent = cls(
        dt.datetime(2024, 7, 1, tzinfo=dt.UTC),
        dt.timedelta(days=1),
        dt.timedelta(milliseconds=250),
        Decimal("1.50"),
        Size.BIG,
        {"b", "a", "c"},
        Card("1"),
        Transfer("2"),
    )
    assert json.dumps(encode(sent)) == json.dumps(
        {
            "at": "2024-07-01T00:00:00+00:00",
            "length": 86400,
            "short": 0.25,
            "price": "1.50",
            "size": 2,
            "tags": ["a", "b", "c"],
            "card": {"number": "1"},
            "paid": {"$message": "Transfer", "iban": "2", "reference": None},
        }
    )


def test_values_may_be_of_a_subclass():
    class Safe(str):
        __slots__ = ()

    sent = SendEmail(Safe("a@b.c"))
    assert travel(sent) == sent
    assert decode(SendEmail, {"to": Safe("a@b.c")}) == sent


@dataclass
class Tree:
    name: str
    children: list[Tree] = field(default_factory=list)
    parent: Tree | None = None


def test_a_class_may_hold_itself():
    tree = Tree("root", [Tree("leaf"), Tree("branch", [Tree("leaf")])], Tree("seed"))
    check_message(Tree)
    assert travel(tree) == tree


def test_an_instance_may_not_hold_itself():
    tree = Tree("root")
    tree.children.append(tree)
    assert invalid_field(encode, tree) == "Tree"
    data = {}
    data |= {"name": "x", "children": [data]}
    assert invalid_field(decode, Tree, data) == "Tree"


@pytest.mark.parametrize("options", [{"slots": True}, {"frozen": True}, {"kw_only": True}])
def test_every_kind_of_dataclass_travels(options):
    cls = message("Kind", list[int], **options)
    assert travel(cls(value=[1])) == cls(value=[1])


# -- names ------------------------------------------------------------------------------


def test_a_message_is_named_after_its_class_wherever_that_is_defined():
    assert message_name(SendEmail) == "SendEmail"
    elsewhere = dataclass(type("SendEmail", (), {"__module__": "elsewhere"}))
    assert message_name(elsewhere) == "SendEmail"
    assert check_message(SendEmail) == "SendEmail"


@dataclass
class Renamed:
    message_name: ClassVar[str] = "mail.send"


@dataclass
class Heir(Renamed):
    pass


@dataclass
class Field:
    message_name: str = "not the name, a value"


def test_a_class_attribute_overrides_the_name_of_that_class_alone():
    assert message_name(Renamed) == "mail.send"
    assert message_name(Heir) == "Heir"
    assert message_name(Field) == "Field"


@pytest.mark.parametrize("name", ["", "a\nb", "x" * 256, 5, None])
def test_a_name_follows_the_rules_of_task_names(name):
    cls = make_dataclass("Bad", [], namespace={"message_name": name})
    assert invalid_field(message_name, cls) == "Bad.message_name"


# -- fields that are not plain arguments ------------------------------------------------


@dataclass
class Odd:
    shared: ClassVar[list[object]] = []
    price: int
    extra: InitVar[int] = 0
    total: int = field(init=False)
    cache: dict[str, object] = field(init=False, compare=False, default_factory=dict)

    def __post_init__(self, extra):
        self.total = self.price + extra


def test_what_post_init_made_comes_back_as_it_was():
    sent = Odd(5, extra=2)
    sent.cache["file"] = object()
    assert encode(sent) == {"price": 5, "total": 7}
    got = travel(sent)
    assert (got, got.total, got.cache) == (sent, 7, {})


def test_a_computed_field_that_was_not_sent_is_computed():
    assert decode(Odd, {"price": 5}).total == 5


@dataclass
class Unset:
    value: int = field(init=False)


def test_a_field_that_was_never_set_does_not_travel():
    assert encode(Unset()) == {}
    assert not hasattr(travel(Unset()), "value")


@dataclass(frozen=True, slots=True)
class FrozenTotal:
    total: int = field(init=False, default=0)


def test_a_computed_field_of_a_frozen_class_is_restored():
    sent = FrozenTotal()
    object.__setattr__(sent, "total", 5)
    assert travel(sent).total == 5


@dataclass
class Lost:
    kept: int
    secret: InitVar[str]


def test_an_init_var_without_a_default_is_refused():
    assert invalid_field(check_message, Lost) == "Lost.secret"


class Variadic:
    def __init__(self, *args, **kwargs):
        self.__dict__.update(kwargs)


def test_a_class_may_have_its_own_init():
    cls = make_dataclass("Own", [("value", int)], bases=(Variadic,), init=False)
    assert travel(cls(value=5)) == cls(value=5)


@dataclass
class Even:
    value: int

    def __post_init__(self):
        if self.value % 2:
            raise ValueError("odd")


def test_an_error_from_post_init_is_reported():
    with invalid("Even") as caught:
        decode(Even, {"value": 3})
    assert "odd" in str(caught.value)


# -- versions ---------------------------------------------------------------------------


def test_an_unknown_key_is_ignored_and_reported():
    data = {"to": "a@b.c", "added": 1, "odd key": 2}
    assert decode(SendEmail, data) == SendEmail("a@b.c")
    seen = []
    decode(SendEmail, data, on_unknown=seen.append)
    assert sorted(seen) == ["SendEmail.added", 'SendEmail["odd key"]']
    nested = make_dataclass("Outer", [("rows", list[Card]), ("paid", Card | Transfer)])
    decode(
        nested,
        {"rows": [{"number": "1", "x": 0}], "paid": {"$message": "Card", "number": "", "y": 0}},
        on_unknown=seen.append,
    )
    assert seen[2:] == ["Outer.rows[0].x", "Outer.paid.y"]


def test_a_missing_key_takes_the_default_or_is_refused():
    cls = make_dataclass("New", [("a", int), ("b", list, field(default_factory=lambda: [1]))])
    assert decode(cls, {"a": 1}).b == [1]
    assert invalid_field(decode, cls, {"b": []}) == "New.a"


def test_a_union_that_grew_reads_what_was_sent_before():
    before, after = message("Pay", Card), message("Pay", Card | Transfer)
    assert decode(after, encode(before(Card("1")))).value == Card("1")
    assert decode(before, encode(after(Card("1")))).value == Card("1")


# -- values that are not what the annotation says ---------------------------------------


@dataclass(frozen=True)
class Gold(Card):
    limit: int = 0


WRONG = [
    (str, 5),
    (int, "5"),
    (int, 1.0),
    (bool, 1),
    (float, "1"),
    (None, 0),
    (Literal["a", 1], True),
    (Literal["a", 1], "b"),
    (Card | None, 5),
    (Card | Transfer, "x"),
    (list[int], "x"),
    (dict[str, int], []),
]
WRONG_TO_ENCODE = [
    (dt.date, dt.datetime(2024, 1, 1)),  # noqa: DTZ001
    (dt.datetime, dt.date(2024, 1, 1)),
    (dt.timedelta, dt.timedelta(days=98_001, microseconds=1)),
    (Decimal, 1.5),
    (Colour, "red"),
    (Card, Gold("1")),
    (Card | Transfer, Gold("1")),
    (list[int], {1}),
    (tuple[int, ...], [1]),
    (tuple[int, int], (1,)),
    (set[int], frozenset()),
    (dict[str, int], {1: 1}),
    (dict[str, int], {Size.BIG: 1}),
]
WRONG_TO_DECODE = [
    (dt.date, "yesterday"),
    (dt.datetime, 5),
    (dt.timedelta, 1e300),
    (dt.timedelta, float("nan")),
    (Decimal, "x"),
    (UUID, "x"),
    (Colour, "blue"),
    (tuple[int, int], [1]),
    (set[Any], [[]]),
    (Card, "x"),
    (str, {}),
    (str, None),
]
IDS = {"ids": lambda value: str(value)[:40]}


@pytest.mark.parametrize(("annotation", "value"), WRONG + WRONG_TO_ENCODE, **IDS)
def test_a_wrong_value_is_refused_before_it_is_stored(annotation, value):
    cls = message("Wrong", annotation)
    found = invalid_field(encode, cls(value))
    assert found == "Wrong.value"


@pytest.mark.parametrize(("annotation", "value"), WRONG + WRONG_TO_DECODE, **IDS)
def test_a_wrong_value_is_refused_when_it_is_read(annotation, value):
    found = invalid_field(decode, message("Wrong", annotation), {"value": value})
    assert found == "Wrong.value"


@pytest.mark.parametrize("annotation", [int, dt.date, dt.timedelta, Decimal, UUID, Colour, Card])
@pytest.mark.parametrize("value", ["swordfish", ["swordfish"], {"swordfish": 1}])
def test_a_refused_argument_of_a_job_is_told_to_nobody(annotation, value):
    """Neither in the message nor in the traceback: both end in logs and in the history."""
    with pytest.raises(ValidationError) as caught:
        decode(message("Wrong", annotation), {"value": value})
    assert "swordfish" not in "".join(traceback.format_exception(caught.value))


def test_the_path_leads_to_the_culprit():
    cls = message("Deep", dict[str, list[tuple[int, Card]]])
    sent = cls({"ok": [], "odd key": [(1, Card("1")), (2, Card(3))]})
    expected = 'Deep.value["odd key"][1][1].number'
    assert invalid_field(encode, sent) == expected
    data = {"value": {"odd key": [[1, {"number": "1"}], [2, {"number": 3}]]}}
    assert invalid_field(decode, cls, data) == expected


@pytest.mark.parametrize("name", ["Other", None, 5, [], {}])
def test_an_unknown_class_in_a_union_is_refused(name):
    found = invalid_field(decode, message("Pay", Card | Transfer), {"value": {"$message": name}})
    assert found == 'Pay.value["$message"]'


@pytest.mark.parametrize("data", [None, [], "x", 5])
def test_a_message_is_an_object(data):
    assert invalid_field(decode, SendEmail, data) == "SendEmail"


@pytest.mark.parametrize("thing", [5, "x", SendEmail, {"to": "x"}])
def test_only_instances_of_dataclasses_are_messages(thing):
    with pytest.raises(ValidationError, match="dataclass"):
        encode(thing)


def test_only_dataclasses_are_messages():
    assert invalid_field(check_message, int) == "int"
    assert invalid_field(decode, int, {}) == "int"


# -- annotations that cannot travel -----------------------------------------------------


@dataclass
class Nested:
    inner: list[Nested2]


@dataclass
class Nested2:
    data: bytes


@dataclass
class Missing:
    value: Nowhere  # noqa: F821


@pytest.mark.parametrize(
    "annotation",
    [
        bytes,
        object,
        complex,
        list[bytes],
        typing.Sequence[int],
        typing.TypeVar("T"),
        dict[int, str],
        Literal[Colour.RED],
        Literal[b"x"],
        Moment,
        str | dt.date,
        dt.date | dt.datetime,
        Size | int,
        list[int] | set[int],
        Card | dict,
        Card | make_dataclass("Card", []),
    ],
    **IDS,
)
def test_an_annotation_that_cannot_travel_is_refused_at_once(annotation):
    found = invalid_field(check_message, message("Bad", annotation))
    assert found == "Bad.value"


def test_annotations_of_nested_classes_are_checked_too():
    assert invalid_field(check_message, Nested) == "Nested2.data"


def test_an_unresolvable_annotation_is_rejected():
    with invalid("Missing") as caught:
        check_message(Missing)
    assert "Nowhere" in str(caught.value)


ALIASES = """
from dataclasses import dataclass
from vtrr_django.tasks.message_types import check_message, decode, encode
from vtrr_django.exceptions import ValidationError

type Payment = Card | Transfer
type Json = int | list[Json]

@dataclass
class Pay:
    by: Payment | None

@dataclass
class Endless:
    value: Json

for sent in (Pay(Card("1")), Pay(Transfer("2")), Pay(None)):
    assert decode(Pay, encode(sent)) == sent
try:
    check_message(Endless)
except ValidationError as exc:
    assert exc.path.startswith("Endless")
else:
    raise SystemExit("accepted")
"""


@pytest.mark.skipif(sys.version_info < (3, 12), reason="the type statement is new in Python 3.12")
def test_a_type_alias_stands_for_its_value():
    code = compile(ALIASES, "aliases", "exec", dont_inherit=True)
    exec(code, {"__name__": __name__, "Card": Card, "Transfer": Transfer})  # noqa: S102
