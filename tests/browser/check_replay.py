#!/usr/bin/env python3
"""Opens replays and lessons in Chromium, operates the player's controls, and checks the layout at several moments.

    check_replay.py PAGE.html... [--shots DIRECTORY]

Fails on a console error, a request for anything but the page, text that overlaps, is truncated or leaves the viewport (at 400 and 1,200 px, light and
dark), a control that does not work, markup in a name that becomes an element, and a file of 10 MB. --shots saves a screenshot of each layout.
"""

import argparse
import base64
import json
import pathlib
import re
import sys
import tempfile
import time
from typing import Any

from check_page import LAYOUT_SCRIPT, Browser, browser_problems

WIDTHS = [400, 1200]
SCHEMES = ["light", "dark"]
BYTES_MAX = 10_000_000
MARKUP = '</script><img id="injected" src="x">'
KEY_CODES = {" ": 32, "End": 35, "Home": 36, "ArrowLeft": 37, "ArrowRight": 39, "Tab": 9, "Enter": 13}
DATA = re.compile(r'(?<=id="run">).*?(?=</script>)', re.DOTALL)


class Tab:
    """A browser tab, and the failures found in it."""

    def __init__(self, browser: Browser) -> None:
        self.browser = browser
        self.failures: list[str] = []
        self.url = ""
        target = browser.call("Target.createTarget", url="about:blank")["targetId"]
        browser.session = browser.call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        for domain in ["Page", "Runtime", "Log", "Network"]:
            browser.call(f"{domain}.enable")

    def expect(self, description: str, actual: object, expected: object = True) -> None:
        if actual != expected:
            self.failures.append(f"{description}: got {str(actual)[:300]}, expected {str(expected)[:300]}")

    def open(self, page: pathlib.Path, fragment: str = "") -> None:
        # A change of the fragment alone would not load the page again.
        for url in ["about:blank", page.resolve().as_uri() + fragment]:
            self.expect_no_browser_problems()
            self.url = url.partition("#")[0]
            self.browser.call("Page.navigate", url=url)
            self.browser.wait("Page.loadEventFired")

    def expect_no_browser_problems(self) -> None:
        for kind, cases in browser_problems(self.browser.events, self.url).items():
            self.expect(f"no {kind}", cases, [])
        self.browser.events = []

    def emulate(self, width: int, scheme: str) -> None:
        self.browser.call("Emulation.setDeviceMetricsOverride", width=width, height=900, deviceScaleFactor=1, mobile=width < 600)
        self.browser.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])

    def evaluate(self, expression: str) -> Any:
        response = self.browser.call("Runtime.evaluate", expression=expression, returnByValue=True)
        if "exceptionDetails" in response:
            sys.exit(f"{self.url}: {response['result'].get('description')}")
        return response["result"].get("value")

    def wait_until(self, description: str, expression: str) -> None:
        deadline = time.monotonic() + 30
        while not self.evaluate(expression) and time.monotonic() < deadline:
            time.sleep(0.05)
        self.expect(description, self.evaluate(expression))

    def press(self, key: str) -> None:
        character = "\r" if key == "Enter" else key
        code = KEY_CODES.get(key) or ord(key.upper())
        for kind in ["keyDown", "keyUp"]:
            text = {"text": character} if kind == "keyDown" and len(character) == 1 else {}
            self.browser.call("Input.dispatchKeyEvent", type=kind, key=key, windowsVirtualKeyCode=code, **text)

    def click(self, control: str) -> None:
        box = self.evaluate(f"document.getElementById('{control}').getBoundingClientRect().toJSON()")
        x, y = box["left"] + box["width"] / 2, box["top"] + box["height"] / 2
        for kind in ["mousePressed", "mouseReleased"]:
            self.browser.call("Input.dispatchMouseEvent", type=kind, x=x, y=y, button="left", clickCount=1)

    def slider(self, attribute: str = "value") -> int:
        return int(self.evaluate(f"document.getElementById('slider').{attribute}"))

    def expect_step(self, description: str, step: int) -> None:
        self.expect(description, (self.slider(), self.evaluate("location.hash")), (step, f"#step={step}"))

    def go_to(self, step: int) -> None:
        self.evaluate(f"location.hash = '#step={step}'")
        self.wait_until("a new fragment moves the player", f"document.getElementById('slider').value == {step}")

    def panels(self) -> str:
        return self.evaluate("document.getElementById('panels').innerHTML")


def check_controls(tab: Tab, page: pathlib.Path, settings: dict[str, Any]) -> None:
    tab.emulate(1200, "light")
    tab.open(page)
    first, last = tab.slider("min"), tab.slider("max")
    tab.expect("the page opens at its start or its violation", tab.slider(), settings["opening"])
    for key, step in [("End", last), ("ArrowRight", last), ("ArrowLeft", last - 1), ("Home", first), ("ArrowLeft", first), ("ArrowRight", first + 1)]:
        tab.press(key)
        tab.expect_step(f"key {key}", step)
    tab.press("n")
    highlight = tab.slider()
    tab.expect("key N moves forward", highlight > first + 1)
    tab.press("p")
    tab.expect("key P moves back", tab.slider() < highlight)

    tab.press("Home")
    tab.press(" ")
    tab.wait_until("Space plays", f"document.getElementById('slider').value > {first + 1}")
    tab.press(" ")
    paused = tab.slider()
    time.sleep(0.3)
    tab.expect_step("Space pauses", paused)

    tab.click("slider")
    middle = tab.slider()
    tab.expect("a click on the slider's middle goes there", abs(middle - (first + last) / 2) <= 1 + (last - first) / 50)
    tab.expect_step("the slider sets the fragment", middle)
    shown = tab.panels()
    tab.expect("replicas show a ballot", any(word in shown for word in ("ballot", "term", "round", "ZAB epoch")))
    tab.click("step")
    tab.expect_step("Step", middle + 1)
    tab.click("back")
    tab.expect_step("Back", middle)
    tab.expect("Back restores the picture", tab.panels() == shown)
    tab.click("next")
    highlight = tab.slider()
    tab.expect("Next highlight moves forward", highlight > middle)
    tab.click("previous")
    tab.expect("Previous highlight moves back", tab.slider() < highlight)
    if settings["violated"]:
        tab.click("violation")
        tab.expect_step("Violation", settings["opening"])
    tab.go_to(last - 1)
    tab.click("play")
    tab.wait_until("Play stops at the end", f"location.hash == '#step={last}' && document.getElementById('play').textContent == 'Play'")

    tab.open(page, f"#step={middle}")
    tab.expect("the fragment restores the picture", tab.panels() == shown)
    for fragment, step in [("#step=999999999", last), ("#nonsense", settings["opening"])]:
        tab.open(page, fragment)
        tab.expect(f"fragment {fragment}", tab.slider(), step)


def check_layout(tab: Tab, page: pathlib.Path, has_player: bool, shots: pathlib.Path | None) -> None:
    for width in WIDTHS:
        tab.emulate(width, SCHEMES[0])
        tab.open(page)
        steps: list[int | None] = [None]
        if has_player:
            first, last = tab.slider("min"), tab.slider("max")
            steps = [tab.slider(), last] + [first + (last - first) * percent // 100 for percent in [15, 40, 90, 65]]
        for scheme in SCHEMES:
            tab.emulate(width, scheme)
            for step in steps:
                if step is not None:
                    tab.go_to(step)
                layout = tab.evaluate(LAYOUT_SCRIPT.replace("WIDTH", str(width)))
                for kind, cases in layout["problems"].items():
                    tab.expect(f"{width} px, {scheme}, step {step}: no {kind}", cases, [])
            if shots:
                clip = {"x": 0, "y": 0, "width": width, "height": layout["height"], "scale": 1}
                shot = tab.browser.call("Page.captureScreenshot", clip=clip, captureBeyondViewport=True)["data"]
                (shots / f"{page.stem}-{width}-{scheme}.png").write_bytes(base64.b64decode(shot))


def check_markup_is_escaped(tab: Tab, html: str, data: dict[str, Any], copy: pathlib.Path) -> None:
    """Puts markup into every string of the run. The Rust tests check the escaping on the way into the page."""
    data["strings"] = [text if text in ["up", "down", "paused", "unused"] else text + MARKUP for text in data["strings"]]
    for panel in data["settings"]["panels"]:
        panel["title"] += MARKUP
        panel["captions"] = [[at, text + MARKUP] for at, text in panel["captions"]]
    copy.write_text(DATA.sub(lambda _: json.dumps(data).replace("<", "\\u003c"), html, count=1), encoding="utf-8")
    tab.open(copy)
    tab.press("End")
    tab.expect("markup is shown as text", MARKUP in tab.evaluate("document.querySelector('.replicas').textContent"))
    tab.expect("markup creates no element", tab.evaluate("document.querySelectorAll('#injected').length"), 0)


def check(tab: Tab, page: pathlib.Path, scratch: pathlib.Path, shots: pathlib.Path | None) -> None:
    html = page.read_text(encoding="utf-8")
    tab.expect(f"the file is below {BYTES_MAX:,} bytes", page.stat().st_size < BYTES_MAX)
    for link in re.findall(r'<a href="([^"#]+)"', html):
        tab.expect(f"the link to {link} leads to a file", (page.parent / link).is_file())
    embedded = DATA.search(html)
    check_layout(tab, page, embedded is not None, shots)
    if embedded:
        data = json.loads(embedded.group())
        check_controls(tab, page, data["settings"])
        check_markup_is_escaped(tab, html, data, scratch / "markup.html")
    tab.expect_no_browser_problems()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("pages", type=pathlib.Path, nargs="+", metavar="PAGE")
    parser.add_argument("--shots", type=pathlib.Path, metavar="DIRECTORY")
    args = parser.parse_args()
    if args.shots:
        args.shots.mkdir(parents=True, exist_ok=True)
    failed = False
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as scratch:
        browser = Browser(pathlib.Path(scratch, "profile"))
        try:
            tab = Tab(browser)
            for page in args.pages:
                tab.failures = []
                check(tab, page, pathlib.Path(scratch), args.shots)
                print(f"{page}: {page.stat().st_size:,} bytes, {len(tab.failures)} failures", *tab.failures[:10], sep="\n  ", flush=True)
                failed = failed or bool(tab.failures)
            browser.session = None
            browser.call("Browser.close")
        finally:
            browser.process.terminate()
            browser.process.wait()
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()
