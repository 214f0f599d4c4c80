#!/usr/bin/env python3
"""Takes the README's picture of the console, during the tour of `concur demo --global`.

    picture_console.py CONCUR PICTURE.png
"""

import pathlib
import subprocess
import sys
import tempfile

from check_console import Tab
from check_page import Browser


def main(concur, picture):
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile:
        browser, demo = Browser(profile), subprocess.Popen([concur, "demo", "--global", "--once"], stdout=subprocess.PIPE, text=True)
        try:
            tab = Tab(browser)
            tab.resize(1100)
            has_picture = False
            for line in demo.stdout:
                print(line, end="", flush=True)
                if "/#token=" in line:
                    tab.open(line.split()[-1])
                elif "writes take" in line:
                    tab.wait_for_text("5 of 5 nodes up")
                    tab.save(pathlib.Path(picture), 1100)
                    has_picture = True
            return demo.wait() or (0 if has_picture else "the tour measured no latency, so there is no picture")
        finally:
            for process in (demo, browser.process):
                process.terminate()
                process.wait()


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]) if len(sys.argv) == 3 else __doc__)
