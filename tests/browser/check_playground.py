#!/usr/bin/env python3
"""Operates `concur learn --serve` in Chromium, by keyboard alone.

    check_playground.py CONCUR [--shots DIRECTORY]

Crashes Raft's leader and sees the election, then makes two EPaxos writes conflict and sees the slow path. Sees a deposed leader's entry
appear and be discarded. Also follows the guide through every experiment and after detours, rewinds, saves a replay, and checks the
errors and the layout at a phone's and a laptop's width.
"""

import argparse
import base64
import json
import pathlib
import re
import subprocess
import sys
import tempfile
import time

from check_page import LAYOUT_SCRIPT, Browser, browser_problems
from check_replay import Tab

VIEWPORTS = [(400, "light"), (1366, "light"), (1366, "dark")]
PRESSES_MAX = 80
FOCUSED_NAME = "document.activeElement.ariaLabel ?? document.activeElement.textContent"
# What the guide may say about a replica, and the element that must then exist on the replica's card.
GUIDE_CLAIMS = [
    (r"r(\d) (?:leads|is the leader|is it|is cut off, but still believes)", ".replica.leader:nth-child({})"),
    (r"(?<!old )leader(?: is|,)? r(\d)", ".replica.leader:nth-child({})"),
    (r"r(\d)(?:'s log has the write|'s entry| still has its entry)", ".replica:nth-child({}) .uncommitted"),
    (r"r(\d) has discarded", ".replica:nth-child({}) .discarded"),
    (r"r(\d) is down", ".replica.down:nth-child({})"),
]
# An experiment, and what a reader may press before following its guide.
DETOURS = [
    ["Cut off the leader", "Cut r0–r2", "Cut r0–r1"],
    ["Cut off the leader", "Cut r0–r1", "Cut r0–r2", "Next step", "Next step"],
    ["Cut off the leader", "Cut r0–r1", "Cut r0–r2", *["Next step"] * 12],
    ["Cut off the leader", "Cut r1–r2", "Write at r0", "Crash r1"],
    ["Crash the leader", "Crash r1", "Crash r0"],
    ["Make writes conflict", "Write at r2", *["Next step"] * 8],
    ["Race two protocols", "Crash r0", *["Next step"] * 12],
]


class PlaygroundTab(Tab):
    """A reader who has only a keyboard."""

    def visit(self, url: str) -> None:
        for address in ["about:blank", url]:
            self.expect_no_browser_problems()
            self.browser.call("Page.navigate", url=address)
            self.browser.wait("Page.loadEventFired")
        self.url = url
        self.wait_for_server()

    def expect_no_browser_problems(self) -> None:
        problems = browser_problems(self.browser.events, self.url)
        self.expect("no error", problems["error"], [])
        origin = self.url.partition("#")[0]
        self.expect("no request to another origin", [url for url in problems["request"] if not url.startswith(origin)], [])
        self.browser.events = []

    def wait_for_server(self) -> None:
        self.wait_until("the page has its answer", "document.body.ariaBusy == 'false'")

    def text(self, selector: str) -> str:
        return str(self.evaluate(f"[...document.querySelectorAll('{selector}')].map(node => node.innerText).join(' | ')"))

    def expect_text(self, selector: str, text: str) -> None:
        if text not in self.text(selector):
            self.failures.append(f"{selector} lacks {text!r}: {self.text(selector)!r}")

    def focus(self, condition: str) -> None:
        for _ in range(PRESSES_MAX):
            if self.evaluate(condition):
                return
            self.press("Tab")
        sys.exit(f"Tab never reaches a control with {condition}; the guide says: {self.text('#guide')}")

    def activate(self, *names: str) -> None:
        for name in names:
            self.focus(f"({FOCUSED_NAME}) == {json.dumps(name)}")
            self.press("Enter")
            self.wait_for_server()

    def step_until(self, text: str) -> None:
        for _ in range(PRESSES_MAX):
            if text not in self.text(".caption"):
                self.press("n")
        self.expect_text(".caption", text)

    def follow_guide(self, name: str) -> None:
        """Presses the suggested buttons until the end, and compares the guide's claims with the replicas' cards."""
        for _ in range(PRESSES_MAX):
            guide = self.text("#guide")
            for claim, card in GUIDE_CLAIMS:
                if match := re.search(claim, guide):
                    self.expect(f"{name}: the cards agree with “{guide}”", self.text(card.format(int(match[1]) + 1)) != "")
            if not self.text(".suggested"):
                break
            self.focus("document.activeElement.matches('.suggested')")
            self.press("Enter")
            self.wait_for_server()
        self.expect(f"the end of “{name}”", self.text("#guide")[:5], "Done.")

    def check_layout(self, name: str, shots: pathlib.Path | None) -> None:
        for width, scheme in VIEWPORTS:
            self.emulate(width, scheme)
            self.evaluate("scrollTo(0, 0); dispatchEvent(new Event('resize'))")
            layout = self.evaluate(LAYOUT_SCRIPT.replace("WIDTH", str(width)))
            for kind, cases in layout["problems"].items():
                self.expect(f"{name} at {width} px: no {kind}", cases, [])
            if shots:
                clip = {"x": 0, "y": 0, "width": width, "height": layout["height"], "scale": 1}
                shot = self.browser.call("Page.captureScreenshot", clip=clip, captureBeyondViewport=True)["data"]
                (shots / f"{name}-{width}-{scheme}.png").write_bytes(base64.b64decode(shot))


def check_election_and_slow_path(tab: PlaygroundTab, shots: pathlib.Path | None) -> None:
    tab.expect_text("#guide", "Press Write at r1")
    tab.expect_text(".replica.leader", "r0")
    tab.check_layout("first-screen", shots)

    tab.activate("Crash the leader", "Crash r0")
    tab.expect("the button keeps the focus", tab.evaluate(FOCUSED_NAME), "Restart r0")
    tab.expect("nobody leads", tab.text(".replica.leader"), "")
    tab.step_until("starts a pre-vote")
    tab.expect_text(".role", "pre-candidate")
    tab.step_until("so a term cannot have two leaders")
    tab.step_until("becomes leader")
    tab.expect("a follower has taken over", tab.text(".replica.leader")[:2] in ["r1", "r2"])
    tab.check_layout("election", shots)

    tab.activate("Make writes conflict", "Write at r1", "Write at r2")
    tab.expect("EPaxos has no election timers", tab.text(".timer"), "")
    tab.expect_text(".uncommitted", "put x = 1")
    tab.step_until("r1 takes the fast path")
    tab.step_until("r2 completes the slow path")
    tab.expect_text(".caption", "dependency on “put x = 1”")
    tab.expect_text("#guide", "Done.")
    tab.check_layout("conflict", shots)

    tab.activate("Start over", "Write at r1")
    tab.focus("document.activeElement.id == 'key'")
    tab.press("y")
    tab.activate("Write at r2")
    tab.step_until("r2 takes the fast path")
    tab.press("End")
    tab.expect_text("#guide", "No write has taken the slow path")
    tab.focus("document.activeElement.id == 'key'")
    tab.press("x")


def check_deposed_leader(tab: PlaygroundTab, shots: pathlib.Path | None) -> None:
    old_leader = ".replica:first-child"
    tab.activate("Cut off the leader", "Cut r0–r1", "Cut r0–r2", "Write at r0")
    entry = tab.text(".uncommitted")
    tab.expect("only r0 has the entry, with its term", re.fullmatch(r"○ \d+ put x = 1 term 1", entry) is not None)
    tab.expect_text(f"{old_leader} .timer", "election timer off")
    tab.expect("both followers' timers run", tab.text(".timer.running").count(" ms"), 2)
    tab.check_layout("uncommitted", shots)

    tab.step_until("starts a pre-vote")
    tab.step_until("becomes leader")
    tab.activate("Write at r1")
    tab.step_until("replies to “put x = 2”")
    tab.expect("the deposed leader keeps its entry", tab.text(f"{old_leader} .uncommitted"), entry)
    tab.expect_text(".replica.leader .applied", "put x = 2")
    tab.check_layout("diverged", shots)

    tab.activate("Heal r0–r1", "Heal r0–r2")
    tab.step_until("r0 no longer has")
    tab.expect("r0 has discarded it", tab.text(f"{old_leader} .discarded"), entry.replace("○", "×") + ", discarded")
    tab.check_layout("discarded", shots)
    tab.press("p")
    tab.expect("Back restores the entry", (tab.text(".discarded"), tab.text(f"{old_leader} .uncommitted")), ("", entry))


def check_background_messages(tab: PlaygroundTab) -> None:
    def lists_progress() -> bool:
        tab.press("Home")
        for _ in range(PRESSES_MAX):
            if "Progress" in tab.text(".panel"):
                return True
            tab.press("ArrowRight")
        return False

    tab.activate("Follow a write")
    tab.expect("background messages are hidden", lists_progress(), False)
    tab.focus("document.activeElement.id == 'background'")
    tab.press(" ")
    tab.expect("the checkbox shows them", lists_progress())
    tab.press(" ")


def check_guide_leads_through_every_experiment(tab: PlaygroundTab, shots: pathlib.Path | None) -> None:
    for title in tab.text("#experiments button").split(" | "):
        tab.activate(title)
        tab.follow_guide(title)
    tab.expect_text(".panel h2", "Raft | EPaxos")
    tab.check_layout("race", shots)


def check_guide_continues_after_detours(tab: PlaygroundTab) -> None:
    for detour in DETOURS:
        tab.activate(*detour)
        tab.follow_guide(", ".join(detour))


def check_rewind(tab: PlaygroundTab) -> None:
    tab.activate("Follow a write", "Write at r1")
    tab.step_until("sends Append")
    past = tab.panels()
    tab.activate("Crash r0")
    tab.press("p")
    tab.expect("an action leaves the picture before it unchanged", tab.panels() == past)
    tab.expect_text("#status", "discards 1 later action")

    tab.activate("Cut r0–r2")
    tab.expect("acting in the past discards the later action", tab.evaluate("location.hash.includes('crash')"), False)
    shown = tab.panels()
    tab.visit(tab.evaluate("location.href"))
    tab.expect("the URL restores the run", tab.panels() == shown)

    tab.activate("Undo", "Play")
    tab.wait_until("Play stops after the last step", "document.getElementById('status').textContent.startsWith('No more steps')")
    tab.expect("every replica applies the write", tab.text(".replica").count("last applied: put x = 1"), 3)


def check_setup_and_saving(tab: PlaygroundTab, scratch: pathlib.Path, shots: pathlib.Path | None) -> pathlib.Path:
    for control, key in [("replicas", "5"), ("other-strategy", "z")]:
        tab.focus(f"document.activeElement.id == '{control}'")
        tab.press(key)
        tab.wait_for_server()
    tab.activate("Write at r4", "Cut r3–r4")
    tab.step_until("replies to")
    tab.expect_text(".panel h2", "Raft | ZAB")
    tab.check_layout("five-replicas", shots)

    tab.browser.call("Page.setDownloadBehavior", behavior="allow", downloadPath=str(scratch))
    tab.activate("Save as a replay page")
    page, deadline = scratch / "raft-zab-replay.html", time.monotonic() + 30
    while not page.exists() and time.monotonic() < deadline:
        time.sleep(0.05)
    return page


def check_errors(tab: PlaygroundTab, url: str, server: subprocess.Popen[str]) -> None:
    for address, error in [(url.partition("#")[0], "with its token"), (f"{url}&strategy=raft&action=1.crash.9", "there is no replica 9")]:
        tab.visit(address)
        tab.expect_text("#error", error)
        # The browser logs each rejected request.
        tab.browser.events = []
    server.terminate()
    server.wait()
    tab.activate("Write at r1")
    tab.expect_text("#error", "has lost its server")


def check(browser: Browser, server: subprocess.Popen[str], scratch: pathlib.Path, shots: pathlib.Path | None) -> list[str]:
    assert server.stdout
    url = server.stdout.readline().strip()
    tab = PlaygroundTab(browser)
    tab.emulate(*VIEWPORTS[-1])
    tab.visit(url)
    check_election_and_slow_path(tab, shots)
    check_deposed_leader(tab, shots)
    check_background_messages(tab)
    check_guide_leads_through_every_experiment(tab, shots)
    check_guide_continues_after_detours(tab)
    check_rewind(tab)
    saved_page = check_setup_and_saving(tab, scratch, shots)
    check_errors(tab, url, server)

    browser.events = []
    replay = Tab(browser)
    replay.open(saved_page)
    replay.press("End")
    replay.expect("the saved page plays without the server", "last applied: put x = 1" in replay.panels())
    replay.expect_no_browser_problems()
    return tab.failures + replay.failures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("concur")
    parser.add_argument("--shots", type=pathlib.Path, metavar="DIRECTORY")
    args = parser.parse_args()
    if args.shots:
        args.shots.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as scratch:
        browser = Browser(pathlib.Path(scratch, "profile"))
        server = subprocess.Popen([args.concur, "learn", "--serve"], stdout=subprocess.PIPE, text=True)
        try:
            failures = check(browser, server, pathlib.Path(scratch), args.shots)
        finally:
            for process in [server, browser.process]:
                process.terminate()
                process.wait()
    print(f"playground: {len(failures)} failures", *failures, sep="\n  ")
    sys.exit(1 if failures else 0)


if __name__ == "__main__":
    main()
