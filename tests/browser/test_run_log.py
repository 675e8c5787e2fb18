"""The log on a run's page: long output, cuts and terminal sequences, from the commands of a real node."""

import sys
from pathlib import Path

import pytest

from tests.support.browser.dev_node import DevNode
from tests.support.browser.screen import Screen

MIB = 2**20
STATE = "return document.querySelector('.log-card .live').textContent"
RENDER = """
const [outputs, done] = arguments;
import("/ui/assets/logs/terminal.js").then(async ({ Terminal }) => {
  const render = async (output) => {
    const terminal = new Terminal();
    terminal.write(output);
    await terminal.parsed();
    return terminal.take().map((block) => block.text).join("");
  };
  done(await Promise.all(outputs.map(render)));
});
"""


def start(node: DevNode, name: str, program: str) -> str:
    target = {"type": "command", "argv": [sys.executable, "-c", program]}
    return node.run(node.create(name, target=target, max_retries=0))


def open_log(screen: Screen, node: DevNode, name: str, program: str, state: str = "succeeded") -> str:
    node.wait_for_state(run_id := start(node, name, program), state)
    screen.open(f"/ui/runs/{run_id}")
    return run_id


def final_state(screen: Screen) -> str:
    screen.until(
        "the log has ended", "return document.querySelector('.log-card :is([data-state=ended], [data-state=cut])')"
    )
    return str(screen.driver.execute_script(STATE))


def numbered(lines: int) -> str:
    """Return a program that prints lines of 100 bytes."""
    return f"for number in range({lines}): print(f'line {{number:06}} '.ljust(99, '.'))"


@pytest.mark.long
def test_log_of_ten_megabytes_is_whole(screen: Screen, node: DevNode) -> None:
    open_log(screen, node, "ten-megabytes", numbered(100_000))
    assert final_state(screen) == "Complete"
    assert screen.driver.execute_script("return document.querySelector('.log-cut').hidden")
    assert screen.driver.execute_script("return document.querySelector('.log').textContent.length") == 10_000_000
    screen.find(".log-search input").send_keys("line 050000")
    assert screen.text_of(".log-search .soft", "1 of 1") == "1 of 1"
    screen.see("line 050000", "mark.current")


def test_cut_is_labelled_at_the_top_in_the_search_and_in_the_download(
    screen: Screen, node: DevNode, tmp_path: Path
) -> None:
    run_id = open_log(screen, node, "twelve-megabytes", numbered(120_000))
    size = f"{12_000_000 - 10 * MIB:,} bytes"
    assert final_state(screen) != "Complete"
    screen.see(size, ".log-cut")
    shown = screen.driver.execute_script("return document.querySelector('.log').textContent.match(/(?<=line )\\d{6}/g)")
    assert shown == sorted(set(shown)), "no line is repeated at the cut"
    screen.find(".log-search input").send_keys("line 110000")
    assert size in screen.text_of(".log-search .soft", "may be missing")
    with screen.emulate(size="phone", motion="reduce"):
        assert [*screen.check("contrast"), *screen.check("accessibility"), *screen.check("overflow")] == []
    screen.driver.execute_cdp_cmd("Browser.setDownloadBehavior", {"behavior": "allow", "downloadPath": str(tmp_path)})
    screen.press("Download")
    file = tmp_path / f"{run_id}-attempt-1.log"
    node.wait_until("the log is downloaded", file.exists)
    assert size in file.read_text().partition("\n")[0]


@pytest.mark.long
def test_log_that_was_followed_live_is_not_complete_if_it_is_stored_cut(
    screen: Screen, node: DevNode, tmp_path: Path
) -> None:
    program = f"""
import os, time
{numbered(104_000)}
print("waiting", flush=True)
for step in range(3):
    while not os.path.exists(f"{tmp_path}/{{step}}"): time.sleep(0.02)
    print("x" * 100_000, f"step {{step}}", flush=True)
"""
    screen.open(f"/ui/runs/{start(node, 'followed', program)}")
    for step, last in enumerate(("waiting", "step 0", "step 1")):
        screen.until(last, "return document.querySelector('.log').lastChild?.textContent.includes(arguments[0])", last)
        (tmp_path / str(step)).touch()
    assert final_state(screen) != "Complete"
    screen.see(f"{10_400_008 + 3 * 100_008 - 10 * MIB:,} bytes", ".log-cut")


@pytest.mark.long
def test_log_of_which_the_page_shows_a_part_is_not_complete(screen: Screen, node: DevNode) -> None:
    open_log(screen, node, "many-lines", "print('y\\n' * 510_000, end='')")
    assert final_state(screen) != "Complete"
    screen.see("the first 10,000 lines", ".log-cut")


def test_redrawn_lines_show_their_last_state_in_the_log_and_the_explanation(screen: Screen, node: DevNode) -> None:
    output = "a: 10%\nb: 10%\n\x1b[2A\x1b[2Ka: done\n\x1b[2Kb: \x1b[31mfailed\x1b[m\nspin |\b/\b\x1b[Kover\n"
    open_log(screen, node, "redrawn", f"print({output!r}, end=''); exit(1)", "dead")
    for box in (".log", ".log-tail"):
        assert screen.text_of(box, "over").strip() == "a: done\nb: failed\nspin over"
        screen.see("failed", f"{box} .ansi-red")


def test_sequences_redraw_recent_lines_but_erase_no_record(screen: Screen) -> None:
    many = "".join(f"{number}\n" for number in range(1000))
    cases = {
        "abcdef\rXY": "XYcdef\n",
        "abcdef\x1b[3D\x1b[1K": "    ef\n",
        "abc\x1b[1Gx": "xbc\n",
        "one\ntwo\n\x1b[2F\x1b[Jnew": "new\n",
        "N\bNa\ba": "Na\n",
        "a\n\n\nb\n\n": "a\n\n\nb\n\n",
        "日本語 e\u0301 🙂": "日本語 e\u0301 🙂\n",
        "x " * 700 + "end": "x " * 700 + "end\n",
        "日" * 20_000: f"{'日' * 8000}\n" * 2 + f"{'日' * 4000}\n",
        many + "\x1b[Aend": many.replace("999", "end"),
        "kept\n\x1b[H\x1b[2J\x1b[3Jcleared\n\x1bcreset": "kept\ncleared\nreset\n",
        "kept\n\x1b[?1049hother\n\x1b[?1049l\x1b[1;2rend": "kept\nother\nend\n",
        "\x1bPunterminated\n\x1b(0\x1b#8text": "\ntext\n",
        "a" + "".join(f"\x1b[2000000000{final}" for final in "bLMSTIZ") + "b": "ab\n",
    }
    screen.open("/ui/jobs")
    assert screen.driver.execute_async_script(RENDER, list(cases)) == list(cases.values())
