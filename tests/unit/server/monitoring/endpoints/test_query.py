"""Parsing the query parameters of the streaming endpoints."""

from urllib.parse import quote, quote_plus

import pytest
from hypothesis import given
from hypothesis import strategies as st

from server.monitoring.endpoints.query import LIMIT_DEFAULT, PAIRS_MAX, QUERY_MAX_BYTES, Query, QueryError, read_query

INT64_MAX = (1 << 63) - 1
NOTHING = Query(offset=0, limit=LIMIT_DEFAULT, has_subs=False, client="", channel="", callback="")


@pytest.mark.spec("O327", "O328")
@pytest.mark.parametrize(
    "raw", ["", "&", "&&=&", "x=1", "offset", "offset=", "limit=&subs=&client=&channel=&callback="]
)
def test_missing_or_empty_parameters_get_their_defaults(raw):
    assert read_query(raw) == NOTHING


@pytest.mark.spec("O307", "O327", "O328", "O332")
def test_all_parameters_are_parsed():
    assert read_query("offset=5&limit=7&subs=1&client=a&channel=b&callback=f") == Query(5, 7, True, "a", "b", "f")


@pytest.mark.spec("O327")
@pytest.mark.parametrize(
    ("text", "offset", "limit"),
    [
        ("0", 0, LIMIT_DEFAULT),
        ("1", 1, 1),
        ("007", 7, 7),
        ("%2B7", 7, 7),
        ("%31", 1, 1),
        ("-1", 0, LIMIT_DEFAULT),
        ("-0", 0, LIMIT_DEFAULT),
        ("abc", 0, LIMIT_DEFAULT),
        ("1.5", 0, LIMIT_DEFAULT),
        ("1e3", 0, LIMIT_DEFAULT),
        ("0x10", 0, LIMIT_DEFAULT),
        ("1_0", 0, LIMIT_DEFAULT),
        ("+7", 0, LIMIT_DEFAULT),
        ("7+", 0, LIMIT_DEFAULT),
        ("7%0A", 0, LIMIT_DEFAULT),
        ("%2B", 0, LIMIT_DEFAULT),
        ("%D9%A1", 0, LIMIT_DEFAULT),
        (str(INT64_MAX), INT64_MAX, INT64_MAX),
        (str(INT64_MAX + 1), INT64_MAX, INT64_MAX),
        ("-" + "9" * 30, 0, LIMIT_DEFAULT),
        ("9" * 4000, INT64_MAX, INT64_MAX),
        ("0" * 4000 + "3", 3, 3),
    ],
)
def test_invalid_offset_and_limit_fall_back_to_their_defaults(text, offset, limit):
    query = read_query(f"offset={text}&limit={text}")
    assert (query.offset, query.limit) == (offset, limit)


@pytest.mark.spec("O328")
@pytest.mark.parametrize("text", ["1", "01", "%2B1"])
def test_subs_of_1_requests_subscriptions(text):
    assert read_query(f"subs={text}").has_subs


@pytest.mark.spec("O328")
@pytest.mark.parametrize("text", ["", "0", "2", "11", "-1", "true", "yes", "1.0"])
def test_other_values_of_subs_do_not_request_subscriptions(text):
    assert not read_query(f"subs={text}").has_subs


@pytest.mark.spec("O327")
@pytest.mark.parametrize(
    ("raw", "channel"),
    [
        ("channel=a&channel=b", "a"),
        ("channel=&channel=b", ""),
        ("channel=%zz&channel=b", "b"),
        ("channel=%&channel=b", "b"),
        ("channel=%4&channel=b", "b"),
        ("%zz=1&channel=b", "b"),
        ("channel=a;x&channel=b", "b"),
        ("channel=a%3Bx", "a;x"),
        ("cha%6Enel=b", "b"),
        ("channel=a+b%20c%2B", "a b c+"),
        ("channel=a=b", "a=b"),
        ("channel=%26%3D", "&="),
        ("channel=caf%C3%A9", "caf\u00e9"),
        ("channel=%FF", "\ufffd"),
        ("channel=a%00b", "a\x00b"),
        ("Channel=a", ""),
    ],
)
def test_repeated_and_malformed_parameters_are_parsed_as_in_go(raw, channel):
    assert read_query(raw).channel == channel


@pytest.mark.spec("O328", "O332")
@given(st.text(max_size=50), st.sampled_from([quote, quote_plus]))
def test_names_are_url_decoded(name, encode):
    assert read_query(f"client={encode(name)}").client == name


@pytest.mark.spec("O327")
@given(st.text(max_size=60) | st.text("%&=;+-019aF", max_size=30))
def test_arbitrary_query_without_a_callback_never_fails(raw):
    query = read_query(raw.replace("callback", ""))
    assert 0 <= query.offset <= INT64_MAX
    assert 1 <= query.limit <= INT64_MAX


@pytest.mark.spec("O307")
@pytest.mark.parametrize("name", ["f", "jQuery_123.ready", "a[0].$b", "x" * 64])
def test_valid_jsonp_callbacks_are_accepted(name):
    assert read_query(f"callback={quote(name)}").callback == name


@pytest.mark.spec("O307")
@pytest.mark.parametrize("name", ["f()", "a b", "<script>", "x" * 65, "caf\u00e9", "f\n", "a;b", "a-b"])
def test_jsonp_callbacks_that_could_inject_a_script_are_refused(name):
    with pytest.raises(QueryError) as caught:
        read_query(f"callback={quote(name)}")
    assert caught.value.status == 400
    assert (
        str(caught.value) == "invalid parameter callback: must be 1 to 64 letters, digits or characters from _ . $ [ ]"
    )


@pytest.mark.spec("O311")
def test_long_queries_are_refused():
    assert read_query("x" * QUERY_MAX_BYTES) == NOTHING
    with pytest.raises(QueryError, match=r"the query is too long \(maximum 8192 bytes\)") as caught:
        read_query("x" * (QUERY_MAX_BYTES + 1))
    assert caught.value.status == 414


@pytest.mark.spec("O311")
def test_too_many_parameters_are_refused():
    assert read_query("&".join(["x=1"] * (PAIRS_MAX - 1) + ["offset=3"])).offset == 3
    with pytest.raises(QueryError, match=r"the query has too many parameters \(maximum 100\)") as caught:
        read_query("&".join(["x=1"] * (PAIRS_MAX + 1)))
    assert caught.value.status == 400
