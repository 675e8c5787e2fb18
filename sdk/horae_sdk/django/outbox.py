"""Store writes in the application's database, so that a commit never loses its tasks.

The process that made a write sends it after the commit. If it cannot, or dies first, a worker's sweep does. A sender
claims the oldest entry of a job, and sends what that and all later ones add up to. Sent one by one, an overdue call
would start before the write that cancels or replaces it.
"""

import secrets
import time
from collections import defaultdict
from collections.abc import Sequence
from functools import partial, reduce
from itertools import batched
from threading import Event
from typing import Any, NamedTuple

import msgspec
from django.apps import apps
from django.db import Error as DatabaseError
from django.db import close_old_connections, connections, router
from django.db.models import Min

from horae_sdk.django.transactions import CommitSender, after_commit, open_transactions
from horae_sdk.errors import ClientError, Invalid
from horae_sdk.tasks.jobs import Jobs, log
from horae_sdk.tasks.supervisor import is_temporary
from horae_sdk.tasks.writes import Write, combined, send

CLAIM_S = 30.0
"""The time that a sender gets in addition to its client's deadline."""
AVOID_S = 10.0
"""After a failure, a process leaves its writes to the sweep for this long, so that its requests do not all wait."""
REFUSED_WAIT_S = 60.0
SWEEP_EVERY_S = 2.0
ENTRIES_MAX = 500
"""The jobs of one query."""
COMBINED_MAX = 20_000
"""Their entries, which stay within SQLite's limit on parameters."""


class _Claimed(NamedTuple):
    """The entries of one job, oldest first."""

    entries: list[Any]

    @property
    def write(self) -> Write:
        return reduce(combined, (msgspec.json.decode(entry.write, type=Write) for entry in self.entries))


def _entries_of(claimed: Sequence[_Claimed]) -> Any:
    return _entries().filter(id__in=[entry.id for one in claimed for entry in one.entries])


def _entries() -> Any:
    """The tasks may be imported before the models are ready."""
    model = apps.get_model("horae", "OutboxEntry")
    return model.objects.using(router.db_for_write(model))


def missing_table() -> str | None:
    """Return the alias of the outbox's database if that lacks its table. Raises DatabaseError."""
    entries = _entries()
    return None if entries.model._meta.db_table in connections[entries.db].introspection.table_names() else entries.db


class OutboxSender(CommitSender):
    """A sender whose writes survive an outage of the cluster, and the death of this process."""

    def __init__(self, jobs: Jobs) -> None:
        super().__init__(jobs)
        self._avoid_until_s = 0.0

    def submit(self, writes: Sequence[Write]) -> bool | None:
        if Jobs.test_client is not None:  # A test may have no access to the database.
            return super().submit(writes)
        writes = [write.for_later() for write in writes]
        if open_transactions() - {_entries().db}:  # A rollback there must drop the write too.
            return after_commit(lambda: self._send_own(self._store(writes), has_caller=False))
        return after_commit(partial(self._send_own, self._store(writes), has_caller=not open_transactions()))

    def _store(self, writes: Sequence[Write]) -> dict[str, str]:
        """Add entries, and return the text of each by its job's name."""
        texts = {self.jobs.name(one.task, one.key): msgspec.json.encode(one).decode() for one in writes}
        entry = partial(_entries().model, application=self.jobs.application, created_s=time.time())
        _entries().bulk_create([entry(job_name=name, write=text) for name, text in texts.items()], ENTRIES_MAX)
        return texts

    def _send_own(self, texts: dict[str, str], *, has_caller: bool) -> bool | None:
        """Send new entries, and return the result of a single one. Only a caller that is still there gets an error."""
        if time.monotonic() < self._avoid_until_s:
            return None
        result = None
        try:
            for names in batched(texts, ENTRIES_MAX, strict=False):
                claimed = self._claim(names)
                entries = [entry for one in claimed for entry in one.entries]
                is_own = bool(entries) and all(texts.get(entry.job_name) == entry.write for entry in entries)
                if is_own:
                    result = self._send(claimed, has_caller=has_caller)
                else:
                    self._send_all(claimed)
                    result = None
        except (ClientError, DatabaseError) as error:
            if has_caller and isinstance(error, ClientError) and not is_temporary(error):
                raise
            self._avoid_until_s = time.monotonic() + AVOID_S
            log.warning("Tasks stay in the outbox until a worker can send them: %s", error)
            return None
        return result

    def _claim(self, job_names: Sequence[str]) -> list[_Claimed]:
        """Return the entries of each of these jobs, unless another process is sending them."""
        entries = _entries().filter(application=self.jobs.application, job_name__in=job_names)
        oldest = list(entries.values("job_name").annotate(oldest=Min("id")).values_list("oldest", flat=True))
        claim = secrets.token_hex(16)
        now_s = time.time()
        free = _entries().filter(id__in=oldest, claimed_until_s__lt=now_s)
        free.update(claim=claim, claimed_until_s=now_s + self.jobs.deadline_s + CLAIM_S)
        names = list(_entries().filter(id__in=oldest, claim=claim).values_list("job_name", flat=True))
        by_name = defaultdict(list)
        for entry in entries.filter(job_name__in=names).order_by("id")[:COMBINED_MAX]:
            by_name[entry.job_name].append(entry)
        return list(map(_Claimed, by_name.values()))

    def _send(self, claimed: Sequence[_Claimed], *, has_caller: bool) -> bool | None:
        """Send claimed entries together, and delete them. Raises ClientError unless a refusal has been dealt with."""
        entries = _entries_of(claimed)
        try:
            result = send(self.jobs, [one.write for one in claimed])
        except ClientError as error:
            if is_temporary(error):
                entries.update(claimed_until_s=0)
                raise
            if has_caller:
                entries.delete()
                raise
            self._set_aside(claimed, error)
            return None
        entries.delete()
        return result

    def _set_aside(self, claimed: Sequence[_Claimed], error: ClientError) -> None:
        """Keep refused entries, because a token or a quota can be repaired. Only an invalid one can never be sent."""
        entries = _entries_of(claimed)
        last = claimed[0].entries[-1]
        if isinstance(error, Invalid) and len(claimed) > 1:
            for one in claimed:
                self._send([one], has_caller=False)
        elif isinstance(error, Invalid):
            log.error("Dropped the invalid task %s: %s", last.job_name, error)
            entries.filter(id=last.id).delete()
            entries.update(claimed_until_s=0)  # The writes before it still count.
        else:
            log.error("Horae refuses tasks such as %s, which stay in the outbox: %s", last.job_name, error)
            entries.update(claimed_until_s=time.time() + REFUSED_WAIT_S)

    def sweep(self) -> int:
        """Send some of the entries that are left, and return how many were tried. Raises ClientError, DatabaseError."""
        entries = _entries().filter(application=self.jobs.application)
        busy = entries.filter(claimed_until_s__gte=time.time()).values("job_name")
        # The process that has just made an entry wants its result. A later time is from a clock that is ahead.
        left = entries.exclude(created_s__range=(time.time() - SWEEP_EVERY_S, time.time() + SWEEP_EVERY_S))
        names = left.exclude(job_name__in=busy).order_by("id").values_list("job_name", flat=True)
        claimed = self._claim(list(names[:ENTRIES_MAX]))
        self._send_all(claimed)
        return len(claimed)

    def _send_all(self, claimed: Sequence[_Claimed]) -> None:
        """Send the puts together, and each other write alone."""
        puts = [one for one in claimed if one.write.kind == "put"]
        others = [[one] for one in claimed if one.write.kind != "put"]
        try:
            for group in filter(None, [puts, *others]):
                self._send(group, has_caller=False)
        except ClientError:
            _entries_of(claimed).update(claimed_until_s=0)
            raise

    def sweep_until(self, stop: Event) -> None:
        """Sweep in this thread until the event is set."""
        last_error = None
        while not stop.wait(SWEEP_EVERY_S):
            try:
                while not stop.is_set() and self.sweep():
                    last_error = None
            except (ClientError, DatabaseError) as error:
                if type(error) is not last_error:
                    log.warning("Cannot send the tasks in the outbox yet: %s", error)
                last_error = type(error)
            finally:
                close_old_connections()
