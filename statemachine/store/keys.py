"""Key encodings. Numbers are big-endian, so LMDB's byte order is the order in which rows are read."""

import re
from collections.abc import Iterable
from functools import lru_cache
from hashlib import blake2b
from struct import Struct
from typing import Any, NamedTuple
from zlib import crc32

from statemachine.model.limits import (
    JOB_ID_PATTERN,
    NAME_SORTED_BYTES_MAX,
    NONCE_LENGTH_MAX,
    TEAM_LENGTH_MAX,
    TIME_MS_MAX,
)
from statemachine.model.records import BUCKETS, Run, RunKind, WaitsFor
from statemachine.model.targets import TARGET_TYPES

NONCE_PATTERN = rf"[0-9A-Za-z_-]{{1,{NONCE_LENGTH_MAX}}}"
_RUN_ID = re.compile(rf"([0-9a-f]{{12}})-({JOB_ID_PATTERN})(?:-([mbn])({NONCE_PATTERN}))?", re.ASCII)
_SCHEDULED = RunKind.SCHEDULED
_KIND_OF_LETTER = {"m": RunKind.MANUAL, "b": RunKind.BACKFILL, "n": RunKind.NODE}
_NODE = RunKind.NODE

KEY_BYTES_MAX = 511
"""LMDB's key size limit."""

U64 = Struct(">Q")
U16 = Struct(">H")
_DUE = Struct(">QH")
_ROW = Struct(">QQ")
_CLASS_AND_TIME = Struct(">xBQ")  # the pad byte is the separator
SEPARATOR = b"\0"
AFTER_SEPARATOR = b"\x01"

KIND_MASK, LANE_SLOW, LANE_TAGGED, LANE_UNMATCHED = 0x0F, 0x10, 0x40, 0x80
"""Masks for the first byte of a need (runs/lanes.py). KIND_MASK: the target kind. LANE_SLOW: the target is slow.
LANE_TAGGED: a digest of the matching nodes follows. LANE_UNMATCHED: a digest of a tag that no node had follows.
"""
UNMATCHED_START = bytes((LANE_UNMATCHED,))
"""Keys of `waiting` from here to PINNED_START belong to runs that require a tag that no node has."""
LANE_PINNED = LANE_TAGGED | LANE_UNMATCHED
"""Both flags mark a node run: the `node_digest` of its node follows."""
PINNED_START = bytes((LANE_PINNED,))
"""Keys of `waiting` that sort at or after this belong to node runs."""
TAGS_BYTES = 8
LABEL_DIGEST_BYTES = 12
LANE_END = b"\xff"
"""A byte to append to a prefix to seek past all its keys. No team name starts with it."""


class RunKey(NamedTuple):
    """The parts of a run id."""

    due_ms: int
    job_id: str
    kind: RunKind
    nonce: str


@lru_cache(maxsize=4096)  # Firing and dispatching a run ask several times.
def bucket_of(job_id: str) -> int:
    """Return the job's bucket, whose owner fires its ticks."""
    return crc32(job_id.encode()) % BUCKETS


def run_id_of(job_id: str, due_ms: int, kind: RunKind = RunKind.SCHEDULED, nonce: str = "") -> str:
    """Return a run id, which is also the run's key. Ids sort by due time, and a tick always gets the same id."""
    assert 0 <= due_ms <= TIME_MS_MAX
    run_id = _id_prefix(due_ms) + job_id
    return run_id if kind is _SCHEDULED else f"{run_id}-{kind.value[0]}{nonce}"


@lru_cache(maxsize=64)  # The ticks of a batch have few distinct times.
def _id_prefix(due_ms: int) -> str:
    return f"{due_ms:012x}-"


def parse_run_id(text: str) -> RunKey | None:
    """Return the parts of a run id, or None if it is invalid."""
    match = _RUN_ID.fullmatch(text)
    if match is None:
        return None
    due_ms, job_id, letter, nonce = match.groups()
    if int(due_ms, 16) > TIME_MS_MAX:
        return None
    kind = RunKind.SCHEDULED if letter is None else _KIND_OF_LETTER[letter]
    return RunKey(int(due_ms, 16), job_id, kind, nonce or "")


@lru_cache(maxsize=4096)
def node_digest(node: str) -> bytes:
    """Return a short stand-in for a node id, which can have characters that a run id cannot."""
    return blake2b(node.encode(), digest_size=TAGS_BYTES).digest()


def node_runs_prefix(parent_id: str) -> str:
    """Return the start of the ids of a parent's node runs. Their nonce is its kind and nonce, "_" and the node."""
    due, job_id, *suffix = parent_id.split("-", 2)
    return f"{due}-{job_id}-n{''.join(suffix)}_"


def node_run_id(parent_id: str, node: str) -> str:
    return node_runs_prefix(parent_id) + node_digest(node).hex()


def parent_id_of(run_id: str) -> str:
    """Return the id of a node run's parent."""
    due, job_id, suffix = run_id.split("-", 2)
    suffix = suffix[1:].rpartition("_")[0]
    return f"{due}-{job_id}-{suffix}" if suffix else f"{due}-{job_id}"


def is_tick(run: Run) -> bool:
    """Return whether the run is a scheduled run, or a node run of one."""
    return run.kind is _SCHEDULED or (run.kind is _NODE and parent_id_of(run.run_id).count("-") == 1)


def is_backfill_id(run_id: str) -> bool:
    """Return whether the id is that of a backfill run, or of a node run of one."""
    return "".join(run_id.split("-", 2)[2:]).startswith(("b", "nb"))


def fan_out_key(team: str, run_id: str, *, adds_runs: bool, inherited_ms: int | None = None) -> bytes:
    """Return a key of `fan_outs`. Work that adds runs may have to wait, so it sorts last within its team.

    A run id starts with its due time in hex. An inherited place in line goes before it in the same form.
    """
    place = b"" if inherited_ms is None else b"%012x" % inherited_ms + SEPARATOR
    return team_prefix(team) + bytes((adds_runs,)) + place + run_id.encode()


def split_fan_out_key(key: bytes) -> str:
    """Return the run id in a key of `fan_outs`."""
    return key.partition(SEPARATOR)[2][1:].rpartition(SEPARATOR)[2].decode()


def due_key(due_ms: int, bucket: int, run_id: str) -> bytes:
    """Return a key of `timers` or `deadlines`. Those of `due` have the same form (due_keys.py)."""
    return _DUE.pack(due_ms, bucket) + run_id.encode()


def split_due_key(key: bytes) -> tuple[int, int, str]:
    due_ms, bucket = _DUE.unpack_from(key)
    return due_ms, bucket, key[_DUE.size :].decode()


def waiting_key(lane: bytes, team: str, release_ms: int, run_id: str) -> bytes:
    """Return a key of `waiting`, which sorts by need, team, priority class and release time."""
    return lane[1:] + team.encode() + _CLASS_AND_TIME.pack(lane[0], release_ms) + run_id.encode()


def kind_of_lane(lane: bytes) -> str:
    return TARGET_TYPES[lane[1] & KIND_MASK]


def need_of(key: bytes) -> bytes:
    """Return the need in a `waiting` key: the prefix that encodes the target kind and the nodes that can run it."""
    return key[: 1 + TAGS_BYTES] if key[0] & (LANE_TAGGED | LANE_UNMATCHED) else key[:1]


def queue_of(key: bytes) -> bytes:
    """Return the prefix of a `waiting` key that is its need and team, including the separator."""
    return key[: key.index(SEPARATOR, len(need_of(key))) + 1]


def outbox_key(next_ms: int, number: int) -> bytes:
    """Return a key of `outbox`, which sorts by delivery time."""
    return _ROW.pack(next_ms, number)


def alert_key(at_ms: int, subject: str) -> bytes:
    """Return a key of `alert_timers`, for a job id or a run id."""
    return U64.pack(at_ms) + subject.encode()


def split_waiting_key(key: bytes) -> tuple[bytes, str, int, str]:
    """Return (lane, team, release_ms, run id)."""
    need = need_of(key)
    end = key.index(SEPARATOR, len(need))
    (release_ms,) = U64.unpack_from(key, end + 2)
    return key[end + 1 : end + 2] + need, key[len(need) : end].decode(), release_ms, key[end + 10 :].decode()


_FOR_RESUME = WaitsFor.RESUME
PAUSED_SCOPE = "@paused"
"""Follows the job id in the scope of the ticks that wait for a resume. There they block no manual run."""


def overlap_scope(run: Run) -> str:
    """Return what the run's overlap policy applies to: the job id or, for a node run, that and "@" and the node."""
    if run.waits_for is _FOR_RESUME:
        return run.job_id + PAUSED_SCOPE
    return f"{run.job_id}@{run.run_id[-2 * TAGS_BYTES :]}" if run.kind is _NODE else run.job_id


def parked_prefix(scope: str) -> bytes:
    """Return the prefix of an `overlap_scope` in `parked` and `active_by_job`."""
    return scope.encode() + SEPARATOR


def node_scopes_prefix(job_id: str) -> bytes:
    """Return the prefix that the scopes of a job's node runs share in `parked` and `active_by_job`."""
    return job_id.encode() + b"@"


def scope_prefixes(job_id: str) -> tuple[bytes, bytes]:
    """Return the prefixes that together cover all scopes of a job."""
    return parked_prefix(job_id), node_scopes_prefix(job_id)


def parked_key(scope: str, release_ms: int, run_id: str) -> bytes:
    return parked_prefix(scope) + U64.pack(release_ms) + run_id.encode()


@lru_cache(maxsize=256)
def session_prefix(node: str, incarnation: int) -> bytes:
    """Return a session's key in `ended_sessions`, which is also its prefix in `claims`, `stops` and `results`."""
    return node.encode() + SEPARATOR + U64.pack(incarnation)


def split_session_key(key: bytes) -> tuple[str, int]:
    end = key.index(SEPARATOR)
    return key[:end].decode(), int(U64.unpack_from(key, end + 1)[0])


def archive_key(job_id: str, version: int) -> bytes:
    return job_id.encode() + SEPARATOR + U64.pack(version)


def job_backfill_key(job_id: str, backfill_id: str) -> bytes:
    """Return a key of `job_backfills`."""
    return job_id.encode() + SEPARATOR + backfill_id.encode()


@lru_cache(maxsize=256)
def pair_prefix(text: str) -> bytes:
    """Return the digest of one part of a `pair_key`. The text itself may be too long for an LMDB key."""
    return blake2b(text.encode(), digest_size=16).digest()


def pair_key(first: str, second: str) -> bytes:
    """Return a key of `token_names` (name, team), `idempotency` (team, key) or `targets` (team, name)."""
    return pair_prefix(first) + pair_prefix(second)


def folded_name(name: str) -> bytes:
    """Return the part of a job's name that it sorts by. Only ASCII is lowercased: Unicode rules vary between nodes."""
    return name.encode().lower()[:NAME_SORTED_BYTES_MAX]


def name_key(name: str) -> bytes:
    """Return a key that sorts like `folded_name`, and that neither equals nor starts the key of another name."""
    folded = folded_name(name)
    return folded + b"\0\0" if folded == name.encode() and 0 not in folded else folded + b"\0\1" + pair_prefix(name)


def health_prefix(team: str | None, health: str) -> bytes:
    """Return a prefix of `health_jobs`. Each job is listed under its team and under None, which stands for all."""
    return team_prefix(team or "") + health[:1].encode()


@lru_cache(maxsize=1024)
def label_prefix(team: str | None, name: str, value: str | None = None) -> bytes:
    """Return the prefix of a label in `label_jobs`, or of all values of a name. `team` is as in `health_prefix`."""
    prefix = team_prefix(team or "") + pair_prefix(name)[:LABEL_DIGEST_BYTES]
    return prefix if value is None else prefix + pair_prefix(value)[:LABEL_DIGEST_BYTES]


def prefixes_in(cursor: Any, prefixes: Iterable[bytes]) -> set[bytes]:
    """Return the prefixes that start a key of a table. One seek covers all that sort before the key it finds."""
    key, found = b"", set()
    for prefix in sorted(prefixes):
        if prefix > key:
            if not cursor.set_range(prefix):
                break
            key = cursor.key()
        if key.startswith(prefix):
            found.add(prefix)
    return found


def dead_key(team: str, run_id: str) -> bytes:
    """Return a key of `dead_runs`, which sorts by team and due time."""
    return team_prefix(team) + run_id.encode()


def secret_key(team: str, name: str) -> bytes:
    """Return a key of `secrets`, which sorts by team and name."""
    return team_prefix(team) + name.encode()


def group_key(team: str, name: str) -> bytes:
    """Return a key of `groups`, which is also the group's prefix in `group_jobs` and `group_queue`."""
    return f"{team}\0{name}\0".encode()


def bounded_team(team: str) -> str:
    """Shorten an overlong name in a query to one that fits in a key and still matches no team."""
    return team[: TEAM_LENGTH_MAX + 1]


def team_prefix(team: str) -> bytes:
    return team.encode() + SEPARATOR


def job_id_of(subject: str) -> str:
    """Return the job id in a run id. A job id is returned unchanged: it never contains a hyphen."""
    return subject.split("-", 2)[1] if "-" in subject else subject


def due_ms_of(run_id: str) -> int:
    """Return the due time in a valid run id."""
    return int(run_id.partition("-")[0], 16)
