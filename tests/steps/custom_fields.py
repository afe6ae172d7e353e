"""Fields and values like those of other libraries, for models that a test declares."""

import json
from collections.abc import MutableSequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from uuid import uuid4

from django.contrib.auth.models import Group
from django.db import connection, models


@contextmanager
def tables(*tables):
    with connection.schema_editor() as editor:
        for table in tables:
            editor.create_model(table)
    try:
        yield
    finally:
        with connection.schema_editor() as editor:
            for table in reversed(tables):
                editor.delete_model(table)


class ObjectField(models.TextField):
    """Stores the JSON that ``dump`` returns for a value, and passes it to ``load``."""

    def __init__(self, load, dump, **options):
        self.load, self.dump = load, dump
        super().__init__(**options)

    def from_db_value(self, text, expression, connection):
        return text and self.load(json.loads(text))

    def get_prep_value(self, value):
        return json.dumps(self.dump(value))


@dataclass
class Money:
    amount: int


class MoneyDescriptor:
    """Like django-money's, it replaces the number when it is first read."""

    def __get__(self, row, owner=None):
        if row is not None and not isinstance(vars(row)["price"], Money):
            vars(row)["price"] = Money(vars(row)["price"])
        return self if row is None else vars(row)["price"]

    def __set__(self, row, value):
        vars(row)["price"] = value


class MoneyField(models.IntegerField):
    def contribute_to_class(self, model, name, **options):
        super().contribute_to_class(model, name, **options)
        setattr(model, name, MoneyDescriptor())

    def get_prep_value(self, value):
        return value.amount if isinstance(value, Money) else value


class Block:
    def __init__(self, stored):
        self.text, self.id = stored["text"], stored.get("id")
        self.link = Group.objects.get(name=stored["link"])
        self.style = stored.get("style", "a default that was added later")


class Stream(MutableSequence):
    """Like Wagtail's, it loads the blocks' links when it is read, and then stores more details."""

    def __init__(self, stored):
        self._stored, self._blocks = stored, None

    def _read(self):
        if self._blocks is None:
            self._blocks = [Block(one) for one in self._stored]
        return self._blocks

    def dump(self):
        return [
            {
                "text": one.text,
                "link": one.link.name,
                "style": one.style,
                "id": one.id or uuid4().hex,
            }
            for one in self._blocks or ()
        ] or self._stored

    def __getitem__(self, index):
        return self._read()[index]

    def __setitem__(self, index, block):
        self._read()[index] = block

    def __delitem__(self, index):
        del self._read()[index]

    def __len__(self):
        return len(self._read())

    def insert(self, index, block):
        self._read().insert(index, block)

    def __repr__(self):
        return repr([(one.text, one.link) for one in self])


@dataclass(slots=True)
class Limits:
    users: int


@dataclass
class Plan:
    name: str
    limits: Limits = field(compare=False)
