from unittest.mock import Mock

import pytest

from vtrr_django.domain.leasing.outage_grace import Contact
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.exceptions import StoreUnavailable


def test_only_the_call_after_an_error_grants_a_grace_period():
    granted, config = [], QueueConfig(lease_seconds=3600)
    contact = Contact(lambda seconds, gap: granted.append(seconds))
    contact.assume()
    with pytest.raises(StoreUnavailable):
        contact.call(config, Mock(side_effect=StoreUnavailable("down")))
    assert [contact.call(config, lambda deadline: granted.copy()) for _ in range(2)] == [
        [25.0],
        [25.0],
    ]
