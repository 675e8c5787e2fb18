"""History mutations for placement, completions, notifications and retention."""

from __future__ import annotations

import random
from dataclasses import replace

import msgspec

from chaos.history.events import Claimed, Completed, History, Pruned
from node.interface import AttemptOutcome, RunState
from tests.support.chaos.mutating import Mutation, instead, pick, runs_of, with_run


def lose_a_notification(history: History, rng: random.Random) -> History:
    """Remove every delivery of one dead run's notification."""
    runs = {run.run_id for run in runs_of(history, RunState.DEAD)}
    told = [one for one in history.notifications if one.event == "dead" and one.accepted and one.run_id in runs]
    asked = [one for one in told if _asks_for_each(history, one.job_id)]
    gone = pick(rng, asked).run_id
    return replace(history, notifications=[one for one in history.notifications if one.run_id != gone])


def _asks_for_each(history: History, job_id: str) -> bool:
    notify = history.states[0].jobs[job_id].notify
    return notify is not None and notify.threshold == 1 and notify.silence_s == 0.0


def tell_another_receiver(history: History, rng: random.Random) -> History:
    one = pick(rng, history.notifications)
    return replace(
        history, notifications=instead(history.notifications, one, replace(one, url="http://sink.example/another"))
    )


def run_where_the_tags_are_not(history: History, rng: random.Random) -> History:
    tagged = {run.run_id: run.run_on for run in history.states[0].runs.values() if run.run_on}
    claim = pick(rng, [one for one in history.truth if isinstance(one, Claimed) and one.run_id in tagged])
    wanted = tagged[claim.run_id].items()
    other = next(node for node, tags in history.tags.items() if not wanted <= tags.items())
    return replace(history, truth=instead(history.truth, claim, replace(claim, node=other)))


def count_what_a_zombie_completed(history: History, rng: random.Random) -> History:
    done = pick(rng, [one for one in history.truth if isinstance(one, Completed) and one.code == "ok"])
    return replace(history, truth=[*history.truth, replace(done, token=done.token + 7)])


def forget_a_completion(history: History, rng: random.Random) -> History:
    """Change the outcome of an attempt whose completion was acknowledged."""
    done = pick(rng, [one for one in history.operations if one.kind == "complete" and one.result == "ok"])
    run = history.states[0].runs[done.subject or ""]
    attempts = [msgspec.structs.replace(one, outcome=AttemptOutcome.TIMED_OUT, token=None) for one in run.attempts]
    return with_run(history, run, attempts=tuple(attempts))


def forget_a_run_too_soon(history: History, rng: random.Random) -> History:
    run = pick(rng, runs_of(history, RunState.SUCCEEDED))
    at_s = (run.release_ms - history.epoch_ms) / 1000 + 1.0
    pruned = Pruned(index=10**6, at_s=at_s, run_id=run.run_id, job_id=run.job_id)
    return replace(history, truth=[*history.truth, pruned])


FLEET_MUTATIONS: list[tuple[Mutation, str]] = [
    (count_what_a_zombie_completed, "fencing"),
    (forget_a_completion, "at-least-once"),
    (run_where_the_tags_are_not, "placement"),
    (lose_a_notification, "notifications"),
    (tell_another_receiver, "notifications"),
    (forget_a_run_too_soon, "retention"),
]
