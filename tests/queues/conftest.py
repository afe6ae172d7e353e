from unittest.mock import create_autospec

import pytest


@pytest.fixture
def listen():
    """A function that connects a mock receiver to a queue's signal for this test."""
    connected = []

    def listen(signal, queue):
        receiver = create_autospec(lambda **details: None)
        signal.connect(receiver, sender=queue)
        connected.append((signal, receiver, queue))
        return receiver

    yield listen
    for signal, receiver, queue in connected:
        signal.disconnect(receiver, sender=queue)
