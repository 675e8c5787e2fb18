"""The least time in which any sender could deliver a workload. No term depends on Horae."""

import asyncio
import contextlib
import math
import resource
import socket
import ssl
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from bench.random_load.server import Server
from bench.random_load.workload import LEASE_S, TICK_EVERY_S, Host, Job, Workload
from node.base.clock import cpu_time_s

CONNECTIONS, PASSES = 16, 8
_REQUEST = b"POST /0?job=0 HTTP/1.1\r\nHorae-Due-At: 0\r\n\r\n"


class Cost(NamedTuple):
    """The seconds for which a successful call, and opening a connection, occupy a processor."""

    call_s: float
    connection_s: float


def lower_bound(workload: Workload, costs: Mapping[str, Sequence[Cost]]) -> tuple[float, str]:
    """Return the seconds from the first tick, and the resource that needs them. `costs` is from `measure_costs`."""
    needs = defaultdict(float, {name: _cpu_bound_s(workload, by_host) for name, by_host in costs.items()})
    for index, host in enumerate(workload.hosts):
        work_s = longest_s = limited = 0.0
        for job in (job for job in workload.jobs if job.host == index):
            ticks = job.required_ticks
            work_s, longest_s = work_s + len(ticks) * job.busy_s, max(longest_s, job.latency_s)
            limited += len(ticks) * job.attempts * job.limited
            slowest = f"the slowest job of host {index}"
            needs[slowest] = max(needs[slowest], _job_end_s(job, host, is_locked=workload.locks(job)))
            if job.grouped:
                held_s = job.busy_s + workload.locks(job) * job.timeouts * LEASE_S
                needs[f"the group of team {job.team}"] += len(ticks) * held_s / workload.groups[job.team]
        if limited:
            needs[f"the rate limit of host {index}"] = math.ceil(limited / host.customer_per_s) - 1
        if host.workers and work_s:
            # Calls that started before an outage continue into it.
            end_s, idle_from_s = work_s / host.workers, max(host.down_from_s + longest_s, 0)
            idle_s = max(host.down_until_s - idle_from_s, 0) if end_s > idle_from_s else 0
            needs[f"the workers of host {index}"] = end_s + idle_s
    return max((seconds, name) for name, seconds in needs.items())


def _job_end_s(job: Job, host: Host, *, is_locked: bool) -> float:
    end_s, leases_s = 0.0, job.timeouts * LEASE_S * (is_locked or job.overlap != "allow")
    for tick in job.required_ticks:
        start_s = max(tick * TICK_EVERY_S, 0 if job.overlap == "allow" else end_s)
        if host.down_from_s <= start_s < host.down_until_s:
            start_s = host.down_until_s
        end_s = start_s + job.busy_s + max((job.attempts - 1) * job.backoff_s, leases_s)
    return max(end_s, (job.ticks - 1) * TICK_EVERY_S)


def _cpu_bound_s(workload: Workload, costs: Sequence[Cost]) -> float:
    """Return the bound of a processor on which a call and a connection take `costs`, by host."""
    calls_s = area = 0.0
    for job in workload.jobs:
        cost, ticks = costs[job.host], len(job.required_ticks)
        calls_s += ticks * cost.call_s * (job.errors < job.attempts)
        if workload.hosts[job.host].kind == "sync":
            calls_s += ticks * job.attempts * cost.connection_s
        else:
            area += ticks * job.busy_s * cost.connection_s
    # Each sync worker can hold one connection that was opened before the tick.
    calls_s -= sum(h.workers * c.connection_s for h, c in zip(workload.hosts, costs, strict=True) if h.kind == "sync")
    # Ending at T takes busy_s / T connections, which can be opened as soon as the jobs exist:
    # calls_s + area / T <= lead_s + T.
    half_s = (calls_s - workload.lead_s) / 2
    return max(calls_s, half_s + math.sqrt(half_s**2 + area))


async def measure_costs(hosts: Sequence[Host], tls: ssl.SSLContext, cores: int) -> dict[str, list[Cost]]:
    """Return each host's costs by processor. The client only writes and reads sockets, and resumes TLS sessions."""
    instant = [Host(tls=host.tls, response_bytes=host.response_bytes) for host in hosts]
    of_server, of_machine = {}, {}
    for host in {*instant, *(Host(tls=host.tls) for host in hosts)}:
        server = Server(host, [Job()], "127.0.0.1", tls, lambda: 0)
        async with asyncio.TaskGroup() as group:
            serving = group.create_task(server.serve())
            first, later = await asyncio.to_thread(_time_calls, host, server.address)
            serving.cancel()
        of_server[host] = Cost(later.server_s, max(first.server_s - later.server_s, 0))
        of_machine[host] = Cost(later.total_s / cores, max(first.total_s - later.total_s, 0) / cores)
    processors = {"the targets' thread": of_server, "the machine's cores": of_machine}
    # A large response would blur the cost of its connection.
    return {
        name: [Cost(costs[host].call_s, costs[Host(tls=host.tls)].connection_s) for host in instant]
        for name, costs in processors.items()
    }


class _CpuTime(NamedTuple):
    total_s: float
    server_s: float


def _process_time_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_SELF)
    return usage.ru_utime + usage.ru_stime


def _time_calls(host: Host, address: tuple[str, int]) -> tuple[_CpuTime, _CpuTime]:
    """Return the lowest CPU time of a call on a new connection, and on an open one."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    buffer, session, times = bytearray(host.response_bytes), None, []
    sockets: list[socket.socket] = []
    with contextlib.ExitStack() as stack:
        for index in range(CONNECTIONS + PASSES):
            process_s, thread_s = _process_time_s(), cpu_time_s()
            if index < CONNECTIONS:
                plain = socket.create_connection(address, timeout=10)
                sockets.append(stack.enter_context(tls.wrap_socket(plain, session=session) if host.tls else plain))
            used = sockets[index:] or sockets
            for one in used:
                one.sendall(_REQUEST)
            for one in used:
                left = host.response_bytes - len(one.recv(4096).partition(b"\r\n\r\n")[2])
                while left and (count := one.recv_into(buffer)):
                    left -= count
            client_s, total_s = cpu_time_s() - thread_s, _process_time_s() - process_s
            times.append(_CpuTime(total_s / len(used), (total_s - client_s) / len(used)))
            session = getattr(sockets[-1], "session", None)
    return min(times[:CONNECTIONS]), min(times[CONNECTIONS:])
