"""Encoding and decoding the lease tokens of HTTP clients."""

from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from vtrr_django.api.tokens import MAX_TOKEN_LENGTH, ClientToken, decode_token, encode_token


def leased(token="abc-17", partition_key="acme"):
    return SimpleNamespace(options=None, token=token, partition_key=partition_key)


def test_a_token_contains_the_claim_time_and_tenant():
    text = encode_token(leased(), now=1_796_083_200.1234)
    assert text == "abc-17~1796083200123~YWNtZQ"
    assert decode_token(text) == ClientToken(
        token="abc-17", claimed_at=1_796_083_200.123, partition_key="acme"
    )


keys = st.text(st.characters(exclude_categories=("Cc", "Cs")), min_size=1, max_size=255)


@given(
    key=keys | st.just(""),
    token=st.text(
        st.characters(codec="ascii", exclude_categories=("C", "Z")), min_size=1, max_size=64
    ),
)
def test_a_token_round_trips(key, token):
    text = encode_token(leased(partition_key=key, token=token))
    told = decode_token(text)
    assert told is not None
    assert (told.token, told.partition_key) == (token, key)
    assert len(text) <= MAX_TOKEN_LENGTH
    assert text.isascii()
    assert text.isprintable()


@pytest.mark.parametrize(
    "text",
    [
        "",
        "abc",
        "abc~1",
        "~1~YQ",
        "abc~~YQ",
        "abc~x~YQ",
        "abc~-1~YQ",
        "abc~1.5~YQ",
        "abc~1~Y",  # no base64 is one character long
        "abc~1~YQ==",
        "abc~1~Y Q",
        "abc~1~é",
        "abc~\u0661~YQ",
        "abc~1~_w",  # the byte FF
        "abc~1~AA",  # a partition key of NUL
        "abc~1~" + "YWFh" * 86,  # 258 characters
        "abc~1~YQ\n",
        "a c~1~YQ",
        "\x00~1~YQ",
        "abc~" + "9" * 16 + "~YQ",
        "a" * 257 + "~1~YQ",
        "a" * 1_000_000,
        "\ud800~1~YQ",
    ],
    ids=lambda text: repr(text[:20]),
)
def test_an_invalid_token_is_rejected(text):
    assert decode_token(text) is None


@pytest.mark.extended
@given(st.text())
def test_decoding_never_raises(text):
    decode_token(text)
    decode_token(f"abc~1~{text}")
