"""The dashboard tells the truth about a lost quorum and a lost run log."""

from selenium.webdriver import Chrome

from tests.support.browser.screen import Screen
from tests.support.httpapi.threaded import serve_in_thread


def test_lost_log_and_lost_quorum_are_shown(driver: Chrome) -> None:
    with serve_in_thread() as server:
        backend, screen = server.backend, Screen(driver, server.address)
        job_id = backend.create_job()
        empty = backend.finish(backend.fire(job_id))
        lost = backend.finish(backend.fire(job_id), b"output")
        backend.lose_log(lost)
        screen.open(f"/ui/runs/{empty}")
        screen.see("No output.", ".log")
        screen.open(f"/ui/runs/{lost}")
        screen.see("no longer on node n1", ".log")
        screen.see("Output is missing")
        assert "No output." not in screen.text()

        backend.add_peer("n2")
        backend.lose_quorum()
        screen.open("/ui/cluster")
        screen.see("has no quorum", "[role=alert]")
        screen.see("s old", ".facts")
        row = screen.text_of("tbody tr", "n2")
        assert "unknown" in row and "unreachable" in row and "live" not in row
        driver.get("about:blank")
