"""Close the server's side of the connections that outlive a test's event loop only because they ended too late.

asyncio leaves such a socket open if its client leaves just before the loop closes, or if it is accepted just as its
server closes. The garbage collector then fails whichever test is running. A connection that a server has taken on, and
whose client is still there, is a real leak and keeps its warning.
"""

import asyncio
import select

_accepted = set()


def track():
    attach = asyncio.Server._attach

    def remember_and_attach(server, transport):
        if server._sockets is None:  # asyncio drops this transport, whether or not its client has left.
            _close(transport)
        attach(server, transport)
        _accepted.add(transport)

    asyncio.Server._attach = remember_and_attach


def close_abandoned():
    for transport in _accepted.copy():
        loop, connection = transport._loop, transport._sock
        if connection is not None and not loop.is_closed():
            continue
        _accepted.remove(transport)
        if connection is not None and _has_lost_client(connection):
            _close(transport)


def _close(transport):
    transport._sock.close()
    transport._sock = None


def _has_lost_client(connection):
    poll = select.poll()
    poll.register(connection, select.POLLRDHUP)
    return bool(poll.poll(0))
