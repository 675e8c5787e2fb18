"""Data keys, and the sealed texts that the state machine compares and copies."""

import pytest

from statemachine.model.job_spec import Notify
from statemachine.model.limits import DATA_KEY_TEAM
from statemachine.model.records import AttemptOutcome, Sealed, Secret
from statemachine.protocol import commands as c
from statemachine.store.keys import run_id_of
from tests.support.statemachine.driver import NOW_MS, Driver, fire, tick
from tests.support.statemachine.runs import finish, set_team

DUE_MS = NOW_MS + 1000
NOTIFY = Notify(
    url="https://a.example/********", signing_secret="whsec_********", to=("a@b.example", "ntfy://********")
)


def sealed(*keys: str | int, text: bytes = b"text") -> Sealed:
    return Sealed(keys=keys, data_key="k", ciphertext=text)


SEALED = sealed("notify", "signing_secret"), sealed("notify", "to", 1, text=b"topic"), sealed("notify", "url")


def add_key(driver: Driver, **fields: object) -> str:
    secret = Secret(**{"team": DATA_KEY_TEAM, "name": "k", "sealed": b"first", "key": "k"} | fields)
    return driver.apply(c.AddDataKey(now_ms=NOW_MS, secret=secret)).reply.code


def test_the_first_data_key_of_a_name_stays_and_is_no_secret_of_a_team(driver: Driver) -> None:
    assert (add_key(driver), add_key(driver, sealed=b"second")) == ("ok", "ok")
    assert (add_key(driver, team="red"), add_key(driver, name="")) == ("malformed", "malformed")
    with driver.read_view() as view:
        assert [one.sealed for one in view.secrets_and_data_keys(None, None)] == [b"first"]
        assert (list(view.secrets()), view.secrets_by_key()) == ([], {"k": 1})


@pytest.mark.parametrize("owner", ["job", "team"])
def test_a_notification_gets_the_sealed_texts_of_its_own_destination(owned: Driver, owner: str) -> None:
    set_team(owned, notify=NOTIFY, sealed=SEALED if owner == "team" else ())
    own = {"notify": NOTIFY, "sealed": SEALED} if owner == "job" else {"sealed": (sealed("target", "url"),)}
    owned.put("A", team="t", max_retries=0, first_due_ms=DUE_MS, **own)
    owned.apply(fire(tick(DUE_MS, None, job_id="A")))
    owned.apply(finish(run_id_of("A", DUE_MS), AttemptOutcome.FAILED))
    owned.renew(renewal=1)
    with owned.read_view() as view:
        assert {one.destination: one.sealed for one in view.notifications_until(2**47 - 1)} == {
            NOTIFY.url: (sealed("signing_secret"), sealed("url")),
            NOTIFY.to[0]: (),
            NOTIFY.to[1]: (sealed("to", text=b"topic"),),
        }
