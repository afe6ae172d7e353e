"""Save the form with a tenant's share, concurrency limit and rate."""

from __future__ import annotations

from typing import Any, Final

from django.http import HttpRequest, HttpResponse
from django.utils.formats import get_format
from django.utils.text import get_text_list
from django.utils.translation import gettext, gettext_lazy

from vtrr_django.admin import markup
from vtrr_django.admin.permissions import STEER
from vtrr_django.admin.queues.changes import ButtonView
from vtrr_django.conf.numbers import AmbiguousNumberError, Number, parse_number
from vtrr_django.conf.rates import comma_spellings
from vtrr_django.domain.settings.rates import check_rate
from vtrr_django.exceptions import OUTAGE_ERRORS, ValidationError

_MESSAGES: Final = {
    "share": (
        gettext_lazy("Set the share to {value}."),
        gettext_lazy("Reset the share to the default."),
    ),
    "limit": (
        gettext_lazy("Set the concurrency limit to {value}."),
        gettext_lazy("Reset the concurrency limit to the default."),
    ),
    "rate": (
        gettext_lazy("Set the rate to {value}."),
        gettext_lazy("Reset the rate to the default."),
    ),
}


class TenantSettingsView(ButtonView):
    """Save the fields that were edited. The others may show a default, which must stay one."""

    permissions = (STEER,)

    def post(self, request: HttpRequest) -> HttpResponse:
        try:
            self._save()
        except (*OUTAGE_ERRORS, ValidationError) as error:
            self.report_error(error)
        return self.redirect_back()

    def _save(self) -> None:
        if (key := self.key) is None:
            raise ValidationError("partition", gettext("A tenant key is required."))
        data = self.request.POST
        texts = {name: data[name].strip() for name in _MESSAGES if name in data}
        values = {
            name: _parse(name, text) if text else None
            for name, text in texts.items()
            if text != data.get(f"initial-{name}")
        }
        if not values:
            self.notify(gettext("No setting was changed."))
            return
        tried = gettext("Tried to change the settings.")
        self.attempt(tried, lambda: self.queue.set_partition(key, **values))
        self.changed(" ".join(_describe(name, value) for name, value in values.items()))


def _describe(name: str, value: float | str | None) -> str:
    changed, reset = _MESSAGES[name]
    if value is None:
        return str(reset)
    return changed.format(value=value if isinstance(value, str) else markup.number(value))


def _parse(name: str, text: str) -> Any:
    if name == "share":
        return _parse_number(text, float, name)
    if name == "limit":
        return _parse_number(text, int, name)
    rate = check_rate(text, name)
    if get_format("DECIMAL_SEPARATOR") == "," and (spellings := comma_spellings(text)):
        raise _ambiguous(name, text, spellings)
    return rate and rate.text


def _parse_number(text: str, kind: type[Number], name: str) -> Number:
    """Parse a number from a form. The queue checks its range."""
    try:
        return parse_number(text, kind, thousand_separator=get_format("THOUSAND_SEPARATOR"))
    except AmbiguousNumberError as error:
        raise _ambiguous(name, text, error.spellings) from error
    except ValueError as error:
        if kind is int:
            message = gettext("Must be an integer, not {value}.")
        else:
            message = gettext("Must be a number, not {value}.")
        raise ValidationError(name, message.format(value=markup.plain_name(text))) from error


def _ambiguous(name: str, text: str, spellings: list[Any]) -> ValidationError:
    message = gettext("{value} is ambiguous. Write {spellings}.")
    message = message.format(value=markup.plain_name(text), spellings=get_text_list(spellings))
    return ValidationError(name, message)
