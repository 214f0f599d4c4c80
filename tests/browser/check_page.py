#!/usr/bin/env python3
"""Checks a report's layout in Chromium at phone, tablet and desktop widths, in light and dark mode.

    check_page.py PAGE.html [--shots DIRECTORY] [--long-names]

Fails on a console error, a request for anything but the page, horizontal scrolling, text that is outside the viewport, overlapping, truncated, broken or
smaller than 10 px, and a file of 1 MB or more. --shots saves a screenshot of each layout. --long-names allows truncated and broken text. Needs Chromium.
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

# Measures the bounding box of every text node, clipped by its ancestors, and returns the layout problems.
LAYOUT_SCRIPT = r"""
(() => {
  for (const details of document.querySelectorAll('details')) details.open = true;
  const texts = [];
  const walker = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  for (let node; (node = walker.nextNode());) {
    const parent = node.parentElement;
    if (!node.data.trim() || !parent.checkVisibility() || parent.closest('title, desc, style')) continue;
    const svgText = parent.closest('text');
    const size = parseFloat(getComputedStyle(parent).fontSize) * (svgText ? svgText.getScreenCTM().a : 1);
    const range = document.createRange();
    range.selectNodeContents(node);
    for (const box of svgText ? [range.getBoundingClientRect()] : range.getClientRects()) {
      let [left, top, right, bottom] = [box.left, box.top + scrollY, box.right, box.bottom + scrollY];
      // Glyphs are shorter than their line box.
      const leading = (bottom - top - size * 0.8) / 2;
      if (leading > 0) [top, bottom] = [top + leading, bottom - leading];
      for (let ancestor = parent; ancestor; ancestor = ancestor.parentElement) {
        if (ancestor === document.body || getComputedStyle(ancestor).overflowY === 'visible' || ancestor.closest('svg')) continue;
        const clip = ancestor.getBoundingClientRect();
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
  const overlapping = [];
  texts.sort((a, b) => a.top - b.top);
  texts.forEach((a, i) => {
    for (let j = i + 1; j < texts.length && texts[j].top < a.bottom - 1; j++) {
      const b = texts[j];
      // The boxes of one truncated node overlap each other, so compare only different nodes.
      if (a.node !== b.node && a.left < b.right - 1 && b.left < a.right - 1) overlapping.push(`${a.text} / ${b.text}`);
    }
  });
  // A table must not break a word, and the headline must not break a name at its hyphens either.
  const broken = [];
  for (const node of new Set(texts.map(t => t.node))) {
    const pattern = node.parentElement.closest('h1') ? /\S+/g : node.parentElement.closest('td, th') ? /\w+/g : null;
    for (const word of pattern ? node.data.matchAll(pattern) : []) {
      const range = document.createRange();
      range.setStart(node, word.index);
      range.setEnd(node, word.index + word[0].length);
      if (new Set([...range.getClientRects()].map(box => box.top)).size > 1) broken.push(word[0]);
    }
  }
  const root = document.documentElement;
  const wide = root.scrollWidth > WIDTH ? [`${root.scrollWidth} px`] : [];
  const problems = { 'horizontal scrolling': wide, 'off-screen text': outside, 'overlapping text': overlapping, 'truncated text': cut, 'small text': small };
  return { texts: texts.length, height: root.scrollHeight, problems: { ...problems, 'broken words': broken } };
})()
"""


def find_chromium():
    """Returns the path of the Chromium binary."""
    paths = filter(None, map(shutil.which, ["chromium", "chromium-browser", "google-chrome"]))
    return next(paths, None) or sys.exit("Chromium is not on the PATH")


class Browser:
    """Chromium, controlled through the DevTools protocol over a pipe, so that no port is open."""

    def __init__(self, profile):
        program = find_chromium()
        flags = ["--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update"]
        flags += ["--disable-sync", "--hide-scrollbars", f"--user-data-dir={profile}", "--remote-debugging-pipe"]
        if os.geteuid() == 0:
            flags.append("--no-sandbox")

        def dup_above_reserved(fd):
            return fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, 10)

        (child_in, parent_out), (parent_in, child_out) = [tuple(map(dup_above_reserved, os.pipe())) for _ in range(2)]

        def attach_pipes():
            os.dup2(child_in, 3)
            os.dup2(child_out, 4)

        devnull = subprocess.DEVNULL
        self.process = subprocess.Popen([program, *flags], preexec_fn=attach_pipes, close_fds=False, stdout=devnull, stderr=devnull)
        os.close(child_in)
        os.close(child_out)
        self.writer, self.reader = os.fdopen(parent_out, "wb"), os.fdopen(parent_in, "rb")
        self.buffer, self.last_id, self.session, self.events = b"", 0, None, []

    def read(self):
        while b"\0" not in self.buffer:
            chunk = self.reader.read1(1 << 20)
            if not chunk:
                sys.exit("Chromium exited")
            self.buffer += chunk
        message, self.buffer = self.buffer.split(b"\0", 1)
        return json.loads(message)

    def call(self, method, **params):
        self.last_id += 1
        call = {"id": self.last_id, "method": method, "params": params}
        if self.session:
            call["sessionId"] = self.session
        self.writer.write(json.dumps(call).encode() + b"\0")
        self.writer.flush()
        while True:
            message = self.read()
            if message.get("id") != self.last_id:
                self.events.append(message)
            elif "error" in message:
                sys.exit(f"{method}: {message['error']['message']}")
            else:
                return message["result"]

    def wait(self, method):
        while not any(event.get("method") == method for event in self.events):
            self.events.append(self.read())


def browser_problems(events, page):
    """Returns the errors that the browser reported, and its requests for anything but the page."""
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
                    layout = browser.call("Runtime.evaluate", expression=LAYOUT_SCRIPT.replace("WIDTH", str(width)), returnByValue=True)["result"]["value"]
                    problems = browser_problems(browser.events, page) | layout["problems"]
                    counts = ", ".join(f"{len(cases)} {kind}" for kind, cases in problems.items())
                    print(f"{width} px {scheme}: {layout['texts']} texts; {counts}")
                    for kind, cases in problems.items():
                        failed = failed or (bool(cases) and not (args.long_names and kind in ("truncated text", "broken words")))
                        for case in cases[:5]:
                            print(f"  {kind}: {case}")
                    if args.shots:
                        clip = {"x": 0, "y": 0, "width": width, "height": layout["height"], "scale": 1}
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
