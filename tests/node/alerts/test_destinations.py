"""The allow-list of services and parameters, and masking."""

import pytest

from node.alerts.destinations import masked, service_of
from node.alerts.sender import check_smtp_url


@pytest.mark.parametrize(
    "destination",
    [
        *("syslog://hunter2", "dbus://hunter2", "gnome://hunter2", "file:///hunter2", "json://hunter2", "hunter2"),
        "https://example.com/hunter2",
        "https://hooks.slack.com.evil.example/hunter2",
        *(f"slack://hunter2/b/c?{query}" for query in ("template=/etc/passwd", "to=a;TEMPLATE=x", "%74emplate=x")),
        *(f"slack://hunter2/b/c?{query}" for query in ("rto=9999", "retry=9", "store=yes", "overflow=split")),
        *(f"mailto://u:hunter2@h?{query}" for query in ("pgppub=/x", "pgpprv=/x", "wkd=yes", "+Bcc=x", "hunter2")),
        "mailto://u:hunter2@h?from=a@b.c%0D%0ABcc:x@y.z",
        "ntfy://hunter2?attach=http://169.254.169.254/",
        "hunter2@example.com\nBcc: x@y.z",
        "hunter2@example.com,b@example.com",
    ],
)
def test_dangerous_destination_is_rejected_without_being_repeated(destination: str) -> None:
    with pytest.raises(ValueError, match=r".") as raised:
        service_of(destination)
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize(
    "url",
    [
        *("slack://[", "slack://hunter2/b", "tgram://hunter2", "pagerduty://hunter2", "pover://hunter2"),
        *("discord://hunter2", "gchat://hunter2", "workflows://hunter2", "mmosts://hunter2/", "gotify://hunter2"),
    ],
)
def test_incomplete_url_is_rejected_with_an_example(url: str) -> None:
    with pytest.raises(ValueError, match=r"^must name .*, such as \w+://") as raised:
        service_of(url)
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize(
    "url",
    [
        *("slack://xoxb-1-a/#ops", "slack://bot@T1/B2/c3", "slack://ops?token=T1/B2/c3", "tgram://bot1:a-b/2"),
        *("discord://bot@1/a", "gchat://space?key=a&token=b", "workflows://h:443/id?sig=a", "pover://token?user=a"),
    ],
)
def test_alternative_form_of_a_url_is_accepted(url: str) -> None:
    assert url.partition(":")[0] in service_of(url).schemes


def test_masks_identify_urls_when_the_list_is_edited() -> None:
    stored = ["slack://a/b/one", "slack://a/b/two", "ops@example.com", "${secret:x}"]
    shown = [masked(destination) for destination in stored]
    assert shown[2:] == stored[2:]
    assert shown[0] != shown[1]


@pytest.mark.parametrize("url", ["mailtos://u:{}@h/a@b.c", "mailtos://h?user=u&pass={}"])
def test_mask_cannot_be_used_to_guess_a_password(url: str) -> None:
    assert masked(url.format("one")) == masked(url.format("two"))


@pytest.mark.parametrize("url", ["smtp://h:25", "mailto://h:25", "slack://a@b/c", "mailto://u@h?pgp=yes"])
def test_invalid_smtp_url_is_rejected(url: str) -> None:
    with pytest.raises(ValueError, match=r"mailto|from="):
        check_smtp_url(url)
