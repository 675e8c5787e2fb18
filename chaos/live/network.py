"""One network namespace per node, joined by a bridge (iproute2) and partitioned with iptables.

Names include the harness's process ID, so concurrent runs do not collide. A partition cuts only links between nodes: an
isolated node still reaches its targets and clients, which is the case that leases must handle.
"""

import asyncio
import ctypes
import os
import shutil
import subprocess
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

CLONE_NEWNET = 0x4000_0000
CLONE_NEWNS = 0x2_0000
MS_BIND, MS_REC, MS_SLAVE = 0x1000, 0x4000, 0x8_0000
MOVED_OFFSET = 100
"""Added to the last byte of a host's address to get its second address."""
NAMESPACES = Path("/run/netns")
NEEDED = ("ip", "iptables", "mount", "mkfs.ext4", "unshare")
PREFIXES = tuple(f"10.{second}.{third}" for second in (201, 202, 203) for third in range(1, 250))
GATEWAY = 254
COMMAND_S = 20.0


class CommandFailed(Exception):
    """A system command such as `ip`, `iptables` or `mount` failed or timed out."""


@dataclass(frozen=True, kw_only=True, slots=True, order=True)
class Cut:
    """A firewall rule that blocks traffic from `source` to `target`. `at` selects the node that has the rule."""

    source: str
    target: str
    at: Literal["source", "target"] = "source"
    how: Literal["drop", "reset"] = "drop"
    only_new: bool = False
    """True to block only the first packet of a connection, so that open ones keep working."""
    share: float = 1.0
    """The part of the packets that are blocked, at random."""


def both_ways(left: Iterable[str], right: Iterable[str]) -> list[Cut]:
    """Return the cuts that separate two groups of nodes in both directions."""
    rights = tuple(right)
    return [cut for a in left for b in rights for cut in (Cut(source=a, target=b), Cut(source=b, target=a))]


def ring_cuts(order: Sequence[str]) -> list[Cut]:
    """Return the cuts that leave each node only its neighbours.

    With five nodes each sees a different majority. With three, only the middle node sees both others.
    """
    size = len(order)
    if size <= 3:
        return both_ways(order[:1], order[-1:])
    apart = [(i, j) for i in range(size) for j in range(i + 1, size) if j - i not in (1, size - 1)]
    return [cut for i, j in apart for cut in both_ways([order[i]], [order[j]])]


def rules_of(cuts: Iterable[Cut], addresses: dict[str, str]) -> Iterator[tuple[str, list[str]]]:
    """Yield (namespace owner, arguments for `iptables -A` or `-D`), one per namespace, chain and action."""
    groups: dict[tuple[str, str, str, bool, float], list[str]] = {}
    for cut in sorted(cuts):
        place, chain, far = (
            (cut.source, "OUTPUT", cut.target) if cut.at == "source" else (cut.target, "INPUT", cut.source)
        )
        groups.setdefault((place, chain, cut.how, cut.only_new, cut.share), []).append(addresses[far])
    for (place, chain, how, only_new, share), far_ends in groups.items():
        match = ["-p", "tcp", "--syn"] if only_new else [] if how == "drop" else ["-p", "tcp"]
        if share < 1:
            match += ["-m", "statistic", "--mode", "random", "--probability", str(share)]
        end = [*match, "-j", "DROP"] if how == "drop" else [*match, "-j", "REJECT", "--reject-with", "tcp-reset"]
        yield place, [chain, "-d" if chain == "OUTPUT" else "-s", ",".join(far_ends), *end]


def missing_tools() -> list[str]:
    """Return the reasons why namespaces cannot be created on this machine; empty if they can."""
    missing = [f"`{tool}` is not installed" for tool in NEEDED if shutil.which(tool) is None]
    if os.geteuid() != 0:
        return ["not root", *missing]
    if (
        not missing
        and subprocess.run(["unshare", "--net", "--mount", "true"], capture_output=True, check=False).returncode != 0
    ):
        return ["root, but not allowed to create namespaces"]
    return missing


def name_of(host: str) -> str:
    """Return the name under which the other hosts resolve a host."""
    return f"{host}.horae.test"


class BridgedNetwork:
    """The namespaces and their bridge. `close` also cleans up after a failed `open`.

    Processes in the namespaces see `hosts_file` as /etc/hosts.
    """

    def __init__(self, hosts: Sequence[str], hosts_file: Path) -> None:
        self._hosts_file = hosts_file
        self._hosts = tuple(hosts)
        self._tag = f"h{os.getpid()}"
        self.addresses: dict[str, str] = {}
        self._lock = asyncio.Lock()

    async def open(self) -> None:
        """Create the bridge and the namespaces. Raises CommandFailed."""
        prefix = await _free_prefix()
        bridge = f"{self._tag}b"
        await command("ip", "link", "add", bridge, "type", "bridge")
        await command("ip", "addr", "add", f"{prefix}.{GATEWAY}/24", "dev", bridge)
        await command("ip", "link", "set", bridge, "up")
        for number, host in enumerate(self._hosts, 1):
            self.addresses[host] = f"{prefix}.{number}"
            await self._connect(host, f"{self._tag}v{number}", bridge)
        self._publish(self.addresses)

    def _publish(self, addresses: dict[str, str]) -> None:
        lines = ["127.0.0.1 localhost", *(f"{address} {name_of(host)}" for host, address in addresses.items())]
        self._hosts_file.write_text("\n".join(lines) + "\n")  # in place, because the file is bind-mounted

    @contextmanager
    def without_names(self) -> Iterator[None]:
        """Make lookups fall through to the name server, to which the namespaces have no route."""
        self._publish({})
        try:
            yield
        finally:
            self._publish(self.addresses)

    @asynccontextmanager
    async def moved(self, host: str, port: int) -> AsyncIterator[str]:
        """Point the host's name at a new address, and yield it.

        The old address drops all traffic to and from `port`, so the host cannot reconnect by dialling its peers.
        """
        old, namespace = self.addresses[host], self.namespace(host)
        prefix, _, last = old.rpartition(".")
        new = f"{prefix}.{int(last) + MOVED_OFFSET}"
        iptables = ("ip", "netns", "exec", namespace, "iptables", "-w")
        rule = ("INPUT", "-d", old, "-p", "tcp", "-m", "multiport", "--ports", str(port), "-j", "DROP")
        async with AsyncExitStack() as undo:
            undo.push_async_callback(
                command, "ip", "-n", namespace, "addr", "del", f"{new}/24", "dev", "eth0", check=False
            )
            await command("ip", "-n", namespace, "addr", "add", f"{new}/24", "dev", "eth0")
            undo.push_async_callback(command, *iptables, "-D", *rule, check=False)
            await command(*iptables, "-A", *rule)
            undo.callback(self._publish, self.addresses)
            self._publish(self.addresses | {host: new})
            yield new

    async def _connect(self, host: str, veth: str, bridge: str) -> None:
        namespace = self.namespace(host)
        await command("ip", "netns", "add", namespace)
        await command("ip", "link", "add", veth, "type", "veth", "peer", "name", "eth0", "netns", namespace)
        await command("ip", "link", "set", veth, "master", bridge, "up")
        await command("ip", "-n", namespace, "addr", "add", f"{self.addresses[host]}/24", "dev", "eth0")
        await command("ip", "-n", namespace, "link", "set", "eth0", "up")
        await command("ip", "-n", namespace, "link", "set", "lo", "up")

    def namespace(self, host: str) -> str:
        return f"{self._tag}-{host}"

    def namespace_setter(self, host: str) -> Callable[[], None]:
        """Return a preexec_fn that moves a child process into the host's namespace."""
        library = ctypes.CDLL(None, use_errno=True)
        path = str(NAMESPACES / self.namespace(host))

        def enter() -> None:
            descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
            if library.setns(descriptor, CLONE_NEWNET) != 0:
                raise OSError(ctypes.get_errno(), f"cannot enter {path}")
            os.close(descriptor)
            if (
                library.unshare(CLONE_NEWNS)
                or library.mount(None, b"/", None, ctypes.c_ulong(MS_REC | MS_SLAVE), None)
                or library.mount(bytes(self._hosts_file), b"/etc/hosts", None, ctypes.c_ulong(MS_BIND), None)
            ):
                raise OSError(ctypes.get_errno(), "cannot replace /etc/hosts")

        return enter

    @asynccontextmanager
    async def cut(self, cuts: Sequence[Cut]) -> AsyncIterator[None]:
        """Block the traffic that `cuts` describe during the block."""
        # The changes finish even if they are cancelled, so that no rule is left untracked.
        try:
            await asyncio.shield(self._change("-A", cuts))
            yield
        finally:
            await asyncio.shield(self._change("-D", cuts))

    async def close(self) -> None:
        """Delete the namespaces and the bridge that this run created."""
        async with self._lock:
            for host in self._hosts:
                if (NAMESPACES / self.namespace(host)).exists():
                    await command("ip", "netns", "del", self.namespace(host), check=False)
            await command("ip", "link", "del", f"{self._tag}b", check=False)

    async def _change(self, action: str, cuts: Iterable[Cut]) -> None:
        async with self._lock:
            for host, rule in rules_of(cuts, self.addresses):
                await command("ip", "netns", "exec", self.namespace(host), "iptables", "-w", action, *rule)


async def command(*words: str, check: bool = True) -> str:
    """Run a command and return its output. Raises CommandFailed on timeout, or on failure if `check` is true."""
    process = await asyncio.create_subprocess_exec(
        *words, stdin=asyncio.subprocess.DEVNULL, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.PIPE
    )
    try:
        async with asyncio.timeout(COMMAND_S):
            stdout, stderr = await process.communicate()
    except TimeoutError:
        process.kill()
        raise CommandFailed(f"{' '.join(words)}: timed out after {COMMAND_S:g} s") from None
    if check and process.returncode != 0:
        raise CommandFailed(f"{' '.join(words)}: {stderr.decode(errors='replace').strip()}")
    return stdout.decode(errors="replace")


async def _free_prefix() -> str:
    in_use = await command("ip", "-o", "addr")
    start = os.getpid() % len(PREFIXES)
    for prefix in (*PREFIXES[start:], *PREFIXES[:start]):
        if f" {prefix}." not in in_use:
            return prefix
    raise CommandFailed(f"all {len(PREFIXES)} test subnets are in use; check `ip addr` for leftover bridges")
