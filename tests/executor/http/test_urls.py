"""A URL that passes validation never raises later."""

from contextlib import suppress

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from executor.base.secret_refs import expand
from executor.http.redirects import RedirectRejected, redirected
from executor.http.request import build_call
from executor.http.urls import InvalidUrl, parse_url, plain_url, resolve_location
from executor.registry import check_target
from statemachine.model.targets import HttpTarget
from tests.support.marks import example_count

NOISE = st.lists(
    st.sampled_from([*"[]@:/\\?#%.a1ü\u2100\uff20\uff3b\u00ad\u00a8", "%3A", "%ff", "xn--", "::1", "${secret:a}"]),
    max_size=3,
).map("".join)
URLS = st.tuples(
    st.sampled_from(["http://", "HTTPS://"]),
    st.just("") | NOISE.map("{}@".format),
    st.sampled_from(["a.example", "[::1]", "10.0.0.1", "bücher.example"]) | NOISE,
    st.sampled_from(["", ":9", "/", ":9/"]),
    NOISE,
).map("".join)


@pytest.mark.parametrize(
    "url",
    ["http://u:p[@[::1]:9/", "http://[::1]@/", "http://a\\@b/", "http://x[::1]/", "http://u%3A:p@a/", "http://xn--/"],
)
def test_ambiguous_urls_are_rejected(url: str) -> None:
    assert [path for path, _ in check_target({"type": "http", "url": url})] == ["target.url"]


@pytest.mark.slow
@settings(max_examples=example_count(400), deadline=None)
@given(url=URLS, secret=NOISE, location=URLS | NOISE)
@example(url="http://u:p%5B@[::1]:9/", secret="", location="//[::1]@")
def test_valid_url_is_usable_everywhere(url: str, secret: str, location: str) -> None:
    target = {"type": "http", "url": url}
    if check_target(target):
        return
    call = build_call(expand(target, lambda name: secret), b"null")
    grouped_by = HttpTarget(url=url).destination().replace("host ", f"{call.url.scheme}://")
    for other in map(parse_url, (url, plain_url(call.url), grouped_by)):
        assert (other.raw_host, other.port) == (call.url.raw_host, call.url.port)
    with suppress(RedirectRejected):
        plain_url(redirected(call, 307, {"Location": location}, allow_link_local=False).url)


@pytest.mark.parametrize("start", ["http://", "https://user:p@ss@", "//"])
def test_a_long_international_host_is_rejected_before_it_is_encoded(start: str) -> None:
    url = start + "".join(map(chr, range(0x4E00, 0x4E00 + 400)))
    with pytest.raises(InvalidUrl, match="253"):
        resolve_location(parse_url("http://a.example/"), url)
    with pytest.raises(InvalidUrl, match="253"):
        parse_url(url if start != "//" else f"http:{url}")


def test_long_credentials_and_paths_do_not_count_as_the_host() -> None:
    assert parse_url(f"http://{'u' * 400}:{'p' * 400}@a.example/{'x' * 400}//{'y' * 400}").host == "a.example"
