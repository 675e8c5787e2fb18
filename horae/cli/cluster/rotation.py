"""The steps of a key rotation. Each step edits the cluster secret file and waits until the nodes use it.

    stage:    nodes accept the new key, but still use the old one
    promote:  nodes use the new key, and the leader re-encrypts the stored secrets
    remove:   nodes refuse the old key

The file shows which step comes next, so an interrupted rotation resumes. Only the operator's own command or tools move
the file. In particular, the nodes' addresses are not taken from the cluster, which a holder of the old secret can join.
"""

import asyncio
import os
import secrets
import subprocess
from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
lazy import fcntl  # missing on Windows, where `keys status` also uses this module

import click
from msgspec.structs import replace

from horae.cli.support.api import ClusterUnavailable, CommandFailed, call
from horae.cli.support.connection import current_token
from horae.cli.support.member import read_secret_file
from horae.cli.support.output import Json, sanitize
from node.base.access_keys import CLUSTER, CLUSTER_TOKEN_S, cluster_token, completion_key, parse_token
from node.base.clock import SystemClock, unix_ms
from node.base.keyring import KEY_BYTES, Keyring, Keys, RetiredCompletionKey, fingerprint
from node.base.wording import plural
from raftlog.base.files import write_private
from statemachine.model.limits import CLOCK_SKEW_MAX_MS

KINDS = ("cluster_secret", "encryption_key")
RETIRED_KEYS_MAX = 32
"""Rotations that the completion token of one attempt survives."""
POLL_S = 0.2
REMIND_S = 5.0


def stage(keyring: Keyring, kinds: Collection[str]) -> Keyring:
    """Add a new random key of each kind."""
    staged = {kind: replace(getattr(keyring, kind), staged=secrets.token_bytes(KEY_BYTES)) for kind in kinds}
    return replace(keyring, version=keyring.version + 1, **staged)


def promote(keyring: Keyring) -> Keyring:
    """Make the staged keys primary."""
    promoted = {kind: Keys(primary=keys.staged, previous=keys.primary) for kind, keys in _keys(keyring) if keys.staged}
    return replace(keyring, version=keyring.version + 1, **promoted)


def remove(keyring: Keyring, now_ms: int) -> Keyring:
    """Remove the previous keys. Completion tokens stay valid for the runs that exist at `now_ms`."""
    retired = keyring.retired_completion_keys
    if (old := keyring.cluster_secret.previous) is not None:
        retired += (RetiredCompletionKey(key=completion_key(old), until_ms=now_ms + CLOCK_SKEW_MAX_MS),)
    kept = {kind: Keys(primary=keys.primary) for kind, keys in _keys(keyring)}
    return replace(keyring, version=keyring.version + 1, retired_completion_keys=retired[-RETIRED_KEYS_MAX:], **kept)


def _keys(keyring: Keyring) -> list[tuple[str, Keys]]:
    return [(kind, getattr(keyring, kind)) for kind in KINDS]


@dataclass(frozen=True, kw_only=True)
class Rotation:
    """A rotation of the keys in `file`. It waits for `nodes`, or if that is empty, for all members and live nodes."""

    server: str
    file: Path
    copy_with: str | None
    nodes: Collection[str]
    timeout_s: float

    def run(self, kinds: Collection[str]) -> None:
        """Finish any rotation in progress, and rotate the `kinds` that it did not cover. Raises CommandFailed."""
        with _locked(self.file.resolve().parent):
            self._run(read_secret_file(self.file), kinds)

    def _run(self, keyring: Keyring, kinds: Collection[str]) -> None:
        view = self._status(keyring)
        self._check(keyring, view)
        unfinished = {kind for kind, keys in _keys(keyring) if len(keys.newest_first) > 1}
        if unfinished:
            _say("Resuming the rotation in progress.")
        if self._behind(keyring, view):
            self._distribute(keyring)
        if unfinished:
            keyring = self._finish(keyring)
        if remaining := [kind for kind in kinds if kind not in unfinished]:
            _say("Step 1 of 3: adding the new keys.")
            keyring = self._finish(self._publish(stage(keyring, remaining)))
        now = (f"{kind.replace('_', ' ')} {fingerprint(keys.primary)}" for kind, keys in _keys(keyring))
        _say(f"Rotation complete. The cluster uses only {' and '.join(now)}.")

    def _finish(self, keyring: Keyring) -> Keyring:
        if any(keys.staged for _, keys in _keys(keyring)):
            _say("Step 2 of 3: switching to the new keys.")
            keyring = self._publish(promote(keyring))
        old = keyring.encryption_key.previous and fingerprint(keyring.encryption_key.previous)

        def pending(view: Json) -> list[str]:
            count = view["keys"]["secrets_by_key"].get(old, 0)
            problem = f"encryption key {old} is still needed for {plural(count, 'stored secret')}; see the leader's log"
            return [problem] if count else []

        view = self._wait(keyring, pending, "Run this command again to continue.")
        if old:
            archive = self.file.with_name(f"{self.file.name}.{old}")
            self._write(archive, keyring)
            _say(f"Saved {archive}. Keep it for as long as you keep backups from before this rotation.")
        _say("Step 3 of 3: removing the old keys.")
        now_ms = unix_ms(view["keys"]["checked_at"])
        return self._publish(remove(keyring, now_ms))

    def _publish(self, keyring: Keyring) -> Keyring:
        self._write(self.file, keyring)
        self._distribute(keyring)
        return keyring

    def _write(self, path: Path, keyring: Keyring) -> None:
        try:
            write_private(path, keyring.encode(), like=self.file)
        except OSError as error:
            raise CommandFailed(f"Cannot write {path}: {error.strerror or error}") from None

    def _distribute(self, keyring: Keyring) -> None:
        """Have the file copied, and wait until the nodes use it."""
        remedy = "Run this command again to continue."
        if all(len(keys.newest_first) == 1 for _, keys in _keys(keyring)):
            remedy = f"Copy {self.file} to the remaining nodes, then check with `horae cluster keys status`."
        if self.copy_with is None:
            _say(f"Copy {self.file} (version {keyring.version}) to every node now.")
        elif code := subprocess.call(self.copy_with, shell=True):
            raise CommandFailed(f"--copy-with failed with exit code {code}. The cluster keeps working. {remedy}")
        self._wait(keyring, lambda view: self._behind(keyring, view), remedy)

    def _wait(self, keyring: Keyring, pending: Callable[[Json], list[str]], remedy: str) -> Json:
        """Poll the cluster until `pending` returns no reasons to wait, and return its status."""
        clock = SystemClock()
        deadline_s, remind_s, said = clock.monotonic() + self.timeout_s, clock.monotonic() + REMIND_S, ""
        while True:
            try:
                view = self._status(keyring)
                reasons = "; ".join(pending(view))
                if not reasons:
                    return view
            except ClusterUnavailable as error:
                reasons = error.message.splitlines()[0]
            if clock.monotonic() > deadline_s:
                raise CommandFailed(f"Timed out: {sanitize(reasons)}.\n{remedy}")
            if clock.monotonic() > remind_s and reasons != said:
                remind_s, said = clock.monotonic() + REMIND_S, reasons
                _say(f"Waiting: {reasons}")
            asyncio.run(asyncio.sleep(POLL_S))

    def _status(self, keyring: Keyring) -> Json:
        """Get the cluster status. A bootstrap token would stop working midway, so a fresh one replaces it."""
        (configured, _), token = current_token(), None
        if configured is None or ((parsed := parse_token(configured)) and parsed.token_id == CLUSTER):
            token = cluster_token(keyring.cluster_secret.primary, SystemClock().wall_ms() // 1000 + CLUSTER_TOKEN_S)
        return status_with_keys(self.server, token)

    def _awaited(self, view: Json) -> list[Json]:
        if self.nodes:
            return [node for node in view["nodes"] if node["node"] in self.nodes]
        return [node for node in view["nodes"] if node["live"] or _is_member(node)]

    def _behind(self, keyring: Keyring, view: Json) -> list[str]:
        """Return one reason for each node that does not use this keyring."""
        reasons = []
        for node in self._awaited(view):
            keys = node["keys"]
            if not node["live"] or keys is None:
                reasons.append(f"{node['node']} is down")
            elif keys["file_invalid"]:
                reasons.append(f"{node['node']} cannot use its file (see its log)")
            elif not _matches(keys, keyring):
                reasons.append(f"{node['node']} has version {keys['version']}")
        return reasons

    def _check(self, keyring: Keyring, view: Json) -> None:
        """Raise CommandFailed if copying the file to the nodes would be unsafe."""
        awaited = {node["node"]: node for node in self._awaited(view)}
        if unknown := sorted(set(self.nodes) - awaited.keys()):
            raise CommandFailed(f"--nodes: the cluster has no node {sanitize(', '.join(unknown))}.")
        if down := [name for name, node in awaited.items() if not node["live"] or node["keys"] is None]:
            raise CommandFailed(
                f"Node {sanitize(', '.join(down))} is down. Start it, or list the other nodes in --nodes and copy the "
                "file to it before it starts again. Nothing was changed."
            )
        members = {node["node"] for node in view["nodes"] if _is_member(node)}
        if 2 * len(members & awaited.keys()) <= len(members):
            raise CommandFailed(f"--nodes: must include a majority of the members ({', '.join(sorted(members))}).")
        for name, node in awaited.items():
            keys = node["keys"]
            is_earlier = keys["version"] < keyring.version and (
                set(keyring.cluster_secret.fingerprints) & set(keys["cluster_secrets"])
            )
            if not _matches(keys, keyring) and not is_earlier:
                raise CommandFailed(
                    f"{self.file} (version {keyring.version}) is not the cluster's current secret file: node "
                    f"{sanitize(name)} uses other keys (version {keys['version']}). Use the file from that node. "
                    "Nothing was changed."
                )


def status_with_keys(server: str, token: str | None = None) -> Json:
    """Get the cluster status. Raises CommandFailed if the token may not see the keys."""
    view = call(server, lambda client: client.cluster(), token=token)
    if view["keys"] is None:
        raise CommandFailed("This operation requires a token that is not limited to a team.")
    return view


@contextmanager
def _locked(directory: Path) -> Iterator[None]:
    """Exclude other rotations. The lock is on the directory, because each edit replaces the file."""
    with ExitStack() as stack:
        try:
            descriptor = os.open(directory, os.O_RDONLY)
            stack.callback(os.close, descriptor)
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise CommandFailed(f"Another rotation is running in {directory}. Wait for it to finish.") from None
        except OSError as error:
            raise CommandFailed(f"Cannot lock {directory}: {error.strerror or error}") from None
        yield


def _matches(keys: Json, keyring: Keyring) -> bool:
    reported = keys["version"], tuple(keys["cluster_secrets"]), tuple(keys["encryption_keys"])
    return reported == (keyring.version, keyring.cluster_secret.fingerprints, keyring.encryption_key.fingerprints)


def _is_member(node: Json) -> bool:
    return node["role"] not in ("worker", "learner")


def _say(message: str) -> None:
    click.echo(sanitize(message), err=True)
