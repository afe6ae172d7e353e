"""The files that the benchmark ``replay --trace`` reads."""

import pytest

from benchmarks import traces
from benchmarks.results import BenchmarkFailed


@pytest.mark.parametrize(
    "content",
    [
        "arrival,tenant,seconds\n10,Zoë,1.5\n12.5,b,2\n",
        '\ufeff"Arrival", "Tenant ",Seconds,Note\r\n12.5,b,2\r\n,,,\r\n\r\n10, Zoë,1.5,first\r\n',
        "tenant;arrival;seconds;\rZoë;10;1,5;\rb;12,5;2;\r",
        "arrival;tenant;seconds\n1200.000;Zoë;1.5\n1202,500;b;2;\n",
        "arrival,tenant,seconds\n10.000,Zoë,1.500\n12.500,b,2.000\n",
        "arrival\ttenant\tseconds\n10\tZoë\t1.5\n12.5\tb\t2",
    ],
)
def test_it_reads_what_spreadsheets_save(tmp_path, content):
    (path := tmp_path / "jobs.csv").write_bytes(content.encode())
    assert traces.read(path) == [(0, "Zoë", 1.5), (2.5, "b", 2)]


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        ("arrival,tenant,seconds\n0,Zoë,1\n".encode("cp1252"), "CSV UTF-8"),
        ("arrival\ttenant\tseconds\n".encode("utf-16"), "CSV UTF-8"),
        (b"0,acme,1\n", "must start with the header"),
        (b"arrival,tenant,seconds\n2030-01-31 09:00,acme,1\n", "line 2: .* '2030-01-31 09:00'"),
        (b'arrival,tenant,seconds\n"1,500",acme,1\n', "line 2: .* '1,500'"),
        (b"arrival;tenant;seconds\n1.200;acme;1\n", "line 2: '1.200' is ambiguous"),
        (b"arrival;tenant;seconds\n0.200;acme;12.500\n", "Write 12500 or 12,500"),
        (b"arrival;tenant;seconds\n1.200,5;acme;1\n", "line 2: Times must be numbers"),
        (b"arrival,tenant,seconds\n0,acme,1,5\n", "line 2: .* more values"),
    ],
)
def test_it_names_the_cause_if_it_cannot(tmp_path, content, cause):
    (path := tmp_path / "jobs.csv").write_bytes(content)
    with pytest.raises(BenchmarkFailed, match=cause):
        traces.read(path)
