#!/usr/bin/env python3
"""Opens a report in Chromium as a telephone, a tablet and a desk see it, by day and by night, and fails on what no reader should meet.

    check_page.py PAGE.html [--shots DIRECTORY] [--long-names]

That is: an error on the console, a request for anything else, a page that scrolls sideways, text outside of the window, text on text, text that is
cut off, and text below 10 pixels; and on a file of a megabyte. Needs Chromium. --shots keeps a picture of each page seen.
With --long-names, text may be cut off.
"""

import argparse
import base64
import fcntl
import json
import os
import pathlib
import shutil
import subprocess
import sys
import tempfile

WIDTHS = [400, 800, 1200]
SCHEMES = ["light", "dark"]

# What is on the page: texts with their places, as they are after every ancestor that hides what is outside of it.
LOOK = r"""
(() => {
  const texts = [];
  const walker = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  for (let node; (node = walker.nextNode());) {
    const parent = node.parentElement;
    if (!node.data.trim() || !parent.checkVisibility() || parent.closest('title, desc, style')) continue;
    const drawn = parent.closest('text');
    const size = parseFloat(getComputedStyle(parent).fontSize) * (drawn ? drawn.getScreenCTM().a : 1);
    const range = document.createRange();
    range.selectNodeContents(node);
    for (const box of drawn ? [range.getBoundingClientRect()] : range.getClientRects()) {
      let [left, top, right, bottom] = [box.left, box.top + scrollY, box.right, box.bottom + scrollY];
      // The letters fill less than their line.
      const spare = (bottom - top - size * 0.8) / 2;
      if (spare > 0) [top, bottom] = [top + spare, bottom - spare];
      for (let up = parent; up; up = up.parentElement) {
        if (up === document.body || getComputedStyle(up).overflowY === 'visible' || up.closest('svg')) continue;
        const clip = up.getBoundingClientRect();
        [top, bottom] = [Math.max(top, clip.top + scrollY), Math.min(bottom, clip.bottom + scrollY)];
      }
      if (bottom > top && right > left) texts.push({ node, text: node.data.trim(), left, top, right, bottom, size });
    }
  }
  const outside = texts.filter(t => t.left < -0.5 || t.right > WIDTH + 0.5).map(t => t.text);
  const cut = texts.filter(t => t.text.endsWith('…')).map(t => t.text);
  for (const box of document.querySelectorAll('main *:not(svg *)')) {
    if (getComputedStyle(box).overflowY !== 'visible' && box.scrollHeight > box.clientHeight + 2) cut.push(box.textContent.trim());
  }
  const small = texts.filter(t => t.size < 10).map(t => t.text);
  const on = [];
  texts.sort((a, b) => a.top - b.top);
  texts.forEach((a, i) => {
    for (let j = i + 1; j < texts.length && texts[j].top < a.bottom - 1; j++) {
      const b = texts[j];
      // Of a text that is cut, the rest lies over its end.
      if (a.node !== b.node && a.left < b.right - 1 && b.left < a.right - 1) on.push(`${a.text} / ${b.text}`);
    }
  });
  const root = document.documentElement;
  const wide = root.scrollWidth > WIDTH ? [`${root.scrollWidth} px`] : [];
  const found = { 'scrolls sideways': wide, 'text outside': outside, 'text on text': on, 'text cut off': cut, 'small text': small };
  return { texts: texts.length, height: root.scrollHeight, found };
})()
"""


def chromium():
    """The browser's program."""
    found = filter(None, map(shutil.which, ["chromium", "chromium-browser", "google-chrome"]))
    return next(found, None) or sys.exit("Chromium is not on the path")


class Browser:
    """Chromium, spoken to through a pipe, so that no port is open."""

    def __init__(self, profile):
        program = chromium()
        flags = ["--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update"]
        flags += ["--disable-sync", "--hide-scrollbars", f"--user-data-dir={profile}", "--remote-debugging-pipe"]
        if os.geteuid() == 0:
            flags.append("--no-sandbox")

        def high(fd):
            return fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, 10)

        (theirs_in, ours_out), (ours_in, theirs_out) = [tuple(map(high, os.pipe())) for _ in range(2)]

        def hand_over():
            os.dup2(theirs_in, 3)
            os.dup2(theirs_out, 4)

        quiet = subprocess.DEVNULL
        self.process = subprocess.Popen([program, *flags], preexec_fn=hand_over, close_fds=False, stdout=quiet, stderr=quiet)
        os.close(theirs_in)
        os.close(theirs_out)
        self.to, self.of = os.fdopen(ours_out, "wb"), os.fdopen(ours_in, "rb")
        self.rest, self.last, self.session, self.events = b"", 0, None, []

    def read(self):
        while b"\0" not in self.rest:
            more = self.of.read1(1 << 20)
            if not more:
                sys.exit("Chromium ended")
            self.rest += more
        message, self.rest = self.rest.split(b"\0", 1)
        return json.loads(message)

    def call(self, method, **params):
        self.last += 1
        call = {"id": self.last, "method": method, "params": params}
        if self.session:
            call["sessionId"] = self.session
        self.to.write(json.dumps(call).encode() + b"\0")
        self.to.flush()
        while True:
            message = self.read()
            if message.get("id") != self.last:
                self.events.append(message)
            elif "error" in message:
                sys.exit(f"{method}: {message['error']['message']}")
            else:
                return message["result"]

    def wait(self, method):
        while not any(event.get("method") == method for event in self.events):
            self.events.append(self.read())


def complaints(events, page):
    """What the browser itself reported: errors, and requests for anything but the page."""
    errors, requests = [], []
    for event in events:
        params = event.get("params", {})
        match event.get("method"):
            case "Runtime.exceptionThrown":
                errors.append(params["exceptionDetails"]["text"])
            case "Runtime.consoleAPICalled" if params["type"] in ("error", "assert"):
                errors.append(str([arg.get("value") for arg in params["args"]]))
            case "Log.entryAdded" if params["entry"]["level"] == "error":
                errors.append(params["entry"]["text"])
            case "Network.requestWillBeSent":
                url = params["request"]["url"]
                if url != page and not url.startswith("data:"):
                    requests.append(url)
    return {"error": errors, "request": requests}


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("page", type=pathlib.Path)
    parser.add_argument("--shots", type=pathlib.Path, metavar="DIRECTORY")
    parser.add_argument("--long-names", action="store_true")
    args = parser.parse_args()
    if not args.page.is_file():
        sys.exit(f"{args.page}: no such file")
    page, size = args.page.resolve().as_uri(), args.page.stat().st_size
    print(f"{args.page}: {size:,} bytes")
    if args.shots:
        args.shots.mkdir(parents=True, exist_ok=True)
    failed = size >= 1_000_000
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile:
        browser = Browser(profile)
        try:
            target = browser.call("Target.createTarget", url="about:blank")["targetId"]
            browser.session = browser.call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
            for domain in ["Page", "Runtime", "Log", "Network"]:
                browser.call(f"{domain}.enable")
            for width in WIDTHS:
                for scheme in SCHEMES:
                    browser.call("Emulation.setDeviceMetricsOverride", width=width, height=900, deviceScaleFactor=1, mobile=width < 600)
                    browser.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])
                    browser.events = []
                    browser.call("Page.navigate", url=page)
                    browser.wait("Page.loadEventFired")
                    seen = browser.call("Runtime.evaluate", expression=LOOK.replace("WIDTH", str(width)), returnByValue=True)["result"]["value"]
                    found = complaints(browser.events, page) | seen["found"]
                    counts = ", ".join(f"{len(cases)} {what}" for what, cases in found.items())
                    print(f"{width} px {scheme}: {seen['texts']} texts; {counts}")
                    for what, cases in found.items():
                        failed = failed or (bool(cases) and not (args.long_names and what == "text cut off"))
                        for case in cases[:5]:
                            print(f"  {what}: {case}")
                    if args.shots:
                        clip = {"x": 0, "y": 0, "width": width, "height": seen["height"], "scale": 1}
                        shot = browser.call("Page.captureScreenshot", clip=clip, captureBeyondViewport=True)["data"]
                        (args.shots / f"{args.page.stem}-{width}-{scheme}.png").write_bytes(base64.b64decode(shot))
            browser.session = None
            browser.call("Browser.close")
        finally:
            browser.process.terminate()
            browser.process.wait()
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()
