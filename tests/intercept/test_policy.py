import pytest

from outlive.errors import Misuse
from outlive.intercept.policy import Mode, Route, RoutePolicy

PLAIN = RoutePolicy()
ROUTED = RoutePolicy(
    [
        Route("/search", Mode.READ, methods=("POST",)),
        Route("/incr", Mode.ORDERED, methods=("get",)),
        Route("/pay/**", Mode.ORDERED, key_required=True),
        Route("/users/*/avatar", Mode.STALE),
        Route("/health", Mode.PASS),
        Route("/caf\xe9", Mode.PASS),
        Route("/health", Mode.ORDERED),
    ]
)


@pytest.mark.parametrize("method", [b"GET", b"HEAD", b"OPTIONS"])
def test_safe_methods_read(method: bytes) -> None:
    assert PLAIN.match(method, b"/any?thing").mode is Mode.READ
    assert ROUTED.match(method, b"/any?thing").mode is Mode.READ


@pytest.mark.parametrize("method", [b"POST", b"PUT", b"PATCH", b"DELETE", b"PURGE", b"get"])
def test_all_others_are_ordered(method: bytes) -> None:
    assert PLAIN.match(method, b"/any?thing").mode is Mode.ORDERED
    assert ROUTED.match(method, b"/any?thing").mode is Mode.ORDERED


@pytest.mark.parametrize(
    ("method", "target", "mode"),
    [
        (b"POST", b"/search?q=x", Mode.READ),
        (b"PUT", b"/search", Mode.ORDERED),
        (b"GET", b"/incr", Mode.ORDERED),
        (b"HEAD", b"/incr", Mode.ORDERED),
        (b"GET", b"/incr?health", Mode.ORDERED),
        (b"GET", b"/Incr/", Mode.ORDERED),
        (b"POST", b"/Search/", Mode.ORDERED),
        (b"GET", b"/users/7/avatar", Mode.STALE),
        (b"GET", b"/users/7/8/avatar", Mode.READ),
        (b"GET", b"/users//avatar", Mode.ORDERED),
        (b"GET", b"/pay/a/b", Mode.ORDERED),
        (b"GET", b"/pay", Mode.READ),
        (b"POST", b"/health", Mode.PASS),
        (b"GET", b"/healthy", Mode.READ),
        (b"GET", b"/caf%C3%A9", Mode.PASS),
        (b"OPTIONS", b"*", Mode.READ),
    ],
)
def test_the_first_route_that_matches_wins(method: bytes, target: bytes, mode: Mode) -> None:
    assert ROUTED.match(method, target).mode is mode


@pytest.mark.parametrize("target", [b"/%69ncr", b"/in%63r?x", b"/%69%6e%63%72"])
def test_escapes_do_not_lead_around_a_route(target: bytes) -> None:
    assert ROUTED.match(b"GET", target).mode is Mode.ORDERED


@pytest.mark.parametrize(
    "target",
    [
        b"/health/../incr", b"/health/%2e%2e/incr", b"/./incr", b"//incr", b"/incr/.", b"/x/..", b"/a%2fb",
        b"/a%2Fb", b"/a%5cb", b"/health\\..\\incr", b"/incr;x=y", b"/incr%3bx", b"/incr%00", b"/incr%0a",
        b"/incr%zz", b"/incr%4", b"/incr%",
        b"/health%2f%2e%2e%2fincr", b"/incr%FF", b"/in%C3cr", b"/incr%3Fa", b"/incr%23a", b"/incr%20", b"/%78/a%3Fb",
    ],
)  # fmt: skip
def test_a_path_that_can_be_read_in_two_ways_is_ordered(target: bytes) -> None:
    assert ROUTED.match(b"GET", target).mode is Mode.ORDERED


def test_such_a_path_reads_where_no_route_orders_its_method() -> None:
    policy = RoutePolicy([Route("/static/**", Mode.STALE), Route("/pay", Mode.ORDERED, methods=("POST",))])
    assert [policy.match(method, b"/static//a").mode for method in (b"GET", b"PUT")] == [Mode.READ, Mode.ORDERED]


def test_a_route_may_require_a_key() -> None:
    assert ROUTED.match(b"POST", b"/pay/7").key_required
    assert ROUTED.match(b"POST", b"/./pay/7").key_required
    assert not ROUTED.match(b"POST", b"/other").key_required


def test_a_route_for_everything() -> None:
    policy = RoutePolicy([Route("**", Mode.ORDERED)])
    assert policy.match(b"GET", b"/").mode is Mode.ORDERED
    assert policy.match(b"OPTIONS", b"*").mode is Mode.ORDERED


def test_only_stars_are_special_in_a_glob() -> None:
    policy = RoutePolicy([Route("/a.b[c]", Mode.STALE)])
    assert policy.match(b"GET", b"/a.b[c]").mode is Mode.STALE
    assert policy.match(b"GET", b"/aXbc").mode is Mode.READ


@pytest.mark.parametrize("path", ["/go/{id}", "/go/:id", "/go/<int:id>/x", "/go?id=*", "/a%20b"])
def test_a_path_in_the_notation_of_a_framework_is_refused(path: str) -> None:
    """It would match no request, and a GET that writes would reach one copy alone."""
    with pytest.raises(Misuse, match="taken literally"):
        RoutePolicy([Route(path, Mode.ORDERED)])
    assert RoutePolicy([Route("/v1/*:undelete", Mode.ORDERED)]).match(b"GET", b"/v1/a:undelete").mode is Mode.ORDERED


def test_a_glob_that_can_match_nothing_is_refused() -> None:
    with pytest.raises(Misuse, match="matches nothing"):
        RoutePolicy([Route("health", Mode.PASS)])


def test_an_escaped_letter_leads_to_no_route_but_an_ordered_one() -> None:
    assert ROUTED.match(b"POST", b"/%73earch").mode is Mode.ORDERED
    assert ROUTED.match(b"GET", b"/%69ncr").mode is Mode.ORDERED
    assert ROUTED.match(b"GET", b"/users/%61%20b/avatar").mode is Mode.STALE


@pytest.mark.parametrize(
    ("glob", "path"),
    [
        ("/z\u00e4hler", b"/Z%C3%84HLER"),
        ("/Z\u00c4HLER/*", b"/z%C3%A4hler/1"),
        ("/click", b"/clic%E2%84%AA"),  # the Kelvin sign
        ("/click", b"/cl%C4%B1ck"),  # Turkish i without a dot,
        ("/click", b"/CL%C4%B0CK"),  # and I with one
        ("/visit", b"/vi%C5%BFit"),  # long s
    ],
)
def test_an_ordered_route_matches_in_any_case_of_any_alphabet(glob: str, path: bytes) -> None:
    assert RoutePolicy([Route(glob, Mode.ORDERED)]).match(b"GET", path).mode is Mode.ORDERED


def test_an_encoded_question_mark_after_a_prefix_leads_past_no_route() -> None:
    """With `X-Script-Name: /x`, a service reads this as /like/a?b/up."""
    policy = RoutePolicy([Route("/like/*/up", Mode.ORDERED, methods=("GET",))])
    assert policy.match(b"GET", b"/%78/like/a%3Fb/up").mode is Mode.ORDERED


def test_a_slash_at_the_end_does_not_turn_a_write_into_a_read() -> None:
    """For Express, /queries/ is /queries, and no query with an empty name."""
    policy = RoutePolicy([Route("/queries/*", Mode.READ, methods=("POST",))])
    assert [policy.match(b"POST", path).mode for path in (b"/queries/", b"/queries/a")] == [Mode.ORDERED, Mode.READ]


@pytest.mark.parametrize(
    ("glob", "path", "mode"),
    [
        ("/api/incr", b"/apiincr", Mode.ORDERED),
        ("/z\u00e4hlen", b"/z%E4hlen", Mode.ORDERED),
        ("/*add", b"/50%25add", Mode.ORDERED),
        ("/go/*", b"/good", Mode.READ),
    ],
)
def test_an_ordered_route_covers_what_lenient_routers_take_for_it(glob: str, path: bytes, mode: Mode) -> None:
    assert RoutePolicy([Route(glob, Mode.ORDERED)]).match(b"GET", path).mode is mode


def test_a_star_at_the_root_matches_the_root() -> None:
    assert RoutePolicy([Route("/*", Mode.STALE)]).match(b"GET", b"/").mode is Mode.STALE
