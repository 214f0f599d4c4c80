#!/usr/bin/env python3
"""Checks `concur console` in Chromium, on clusters of real nodes.

    check_console.py CONCUR --shots DIRECTORY

Checks the layout of every view, that a refresh keeps the reader's state, that a page of another origin reads nothing, and that the page
notices a full quota, a killed node, a lost cluster and a lost server. Keys must stay text, and the history must mark a move and
an election.

A second cluster checks each verdict of the page against what was done to the cluster. Its console has only one endpoint.
"""

import argparse
import atexit
import base64
import contextlib
import http.server
import json
import pathlib
import re
import subprocess
import sys
import tempfile
import threading
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "tools/testkit"))
from check_page import LAYOUT_SCRIPT, Browser, browser_problems

from cluster import Cluster, StartMode
from testkit import Checks, free_port, wait_for

VIEWS = ["cluster", "namespaces", "latency", "history", "load", "requests", "usage", "residency", "advice"]
MARKUP_KEY = "/<img/src=x>/\u202e\x1b[31m"
REGIONS = {"n1": "virginia", "n2": "ireland", "n3": "frankfurt"}
ZONES = {"n1": "eu-west-1a", "n2": "eu-central-1b", "n3": "eu-west-1b", "n4": "tokyo"}
EUROPE = "eu-west-1a,eu-central-1b,eu-west-1b"


class Tab:
    def __init__(self, browser):
        self.browser = browser
        target = browser.call("Target.createTarget", url="about:blank")["targetId"]
        browser.session = browser.call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        for domain in ["Page", "Runtime", "Log", "Network"]:
            browser.call(f"{domain}.enable")

    def open(self, url):
        self.browser.events = []
        self.browser.call("Page.navigate", url=url)
        self.browser.wait("Page.loadEventFired")

    def evaluate(self, expression):
        return self.browser.call("Runtime.evaluate", expression=expression, returnByValue=True, awaitPromise=True)["result"].get("value")

    def wait_for_text(self, text):
        wait_for(f"the page to show {text!r}", lambda: text in self.evaluate("document.body.innerText"))

    def cell(self, row, column):
        """The text of a cell, by the name of its row, or an empty string."""
        find_row = f"[...document.querySelectorAll('tbody tr')].find(row => row.cells[0].textContent === {json.dumps(row)})"
        return self.evaluate(f"{find_row}?.querySelector('[data-label=\"{column}\"]')?.innerText") or ""

    def wait_for_cell(self, row, column, text):
        wait_for(f"{text!r} in {column} of {row}", lambda: text in self.cell(row, column))

    def show(self, view):
        self.click(f"nav [data-view={view}]")
        wait_for(f"the view {view}", lambda: self.evaluate(f"!!document.querySelector('[data-shown={view}] td')"))

    def click(self, selector):
        self.evaluate(f"document.querySelector('{selector}').click()")

    def resize(self, width, scheme="light", height=900):
        self.browser.call("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=width < 600)
        self.browser.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])

    def save(self, path, width):
        clip = {"x": 0, "y": 0, "width": width, "height": self.evaluate("document.body.scrollHeight"), "scale": 1}
        path.write_bytes(base64.b64decode(self.browser.call("Page.captureScreenshot", clip=clip, captureBeyondViewport=True)["data"]))


class EmptyPage(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("content-type", "text/html")
        self.end_headers()

    def log_message(self, *_):
        pass


def check_other_origin(tab, checks, url):
    server = http.server.ThreadingHTTPServer(("127.0.0.1", free_port()), EmptyPage)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    tab.open(f"http://127.0.0.1:{server.server_port}/")
    origin, token = url.split("/#token=")
    for options in [{}, {"mode": "no-cors"}, {"headers": {"concur-console-token": token}}]:
        script = f"fetch('{origin}/views/cluster', {json.dumps(options)}).then(response => response.text()).catch(() => '')"
        checks.expect_eq(f"another origin reads nothing with {list(options)}", "", tab.evaluate(script))
    tab.open(f"{origin}/")
    tab.wait_for_text("The token is missing or wrong")
    checks.expect_eq("a page without the token is empty", "", tab.evaluate("document.querySelector('main').innerText"))
    tab.open("about:blank")


def check_layouts(tab, checks, shots, write):
    for view in VIEWS:
        write()
        tab.show(view)
        if view in ("requests", "usage"):
            tab.click("[data-filter=default]")
            wait_for("the key", lambda: write() and "/<img/" in tab.evaluate("document.body.innerText"))
        if view == "usage":
            tab.click('[data-depth="3"]')
            tab.wait_for_text("/<img/src=x>/\\u{202e}")
        checks.expect(f"keys stay text in {view}", tab.evaluate("!/<img|[\\u202e\\x1b]/.test(document.body.innerHTML)"))
        for width, scheme in [(width, scheme) for width in (400, 800, 1200) for scheme in ("light", "dark")]:
            tab.resize(width, scheme)
            problems = tab.evaluate(LAYOUT_SCRIPT.replace("WIDTH", str(width)))["problems"]
            checks.expect(f"layout of {view} at {width} px, {scheme}", not any(problems.values()), str(problems))
            tab.save(shots / f"small-{view}-{width}-{scheme}.png", width)


def make_history(tab, cluster):
    cluster.retry("member move-leader n2")
    tab.click("nav [data-view=namespaces]")
    wait_for("the leader", lambda: tab.evaluate("document.querySelector('[data-label=Leader]')?.innerText") == "n2")
    tab.click("nav [data-view=history]")
    cluster.retry("member move-leader n3")
    tab.wait_for_text("move\tn3 leads default instead of n2")
    cluster.freeze("n3")
    wait_for("the election", lambda: re.search("election\t.*default instead of n3", tab.evaluate("document.body.innerText")))
    cluster.thaw("n3")
    wait_for("a line", lambda: cluster.retry("put a b") is not None and tab.evaluate("!!document.querySelector('path.line')"))


def check_hung_node(tab, cluster):
    """While the node that answers for the cluster hangs, the page says that its figures are old."""
    cluster.freeze("n1")
    tab.wait_for_text("Waiting for the cluster")
    cluster.thaw("n1")
    wait_for("the notice to end", lambda: tab.evaluate("document.getElementById('notice').hidden"))


def check_killed_node(tab, checks, cluster):
    tab.resize(1200, height=400)
    tab.show("cluster")
    tab.wait_for_text("3 of 3 nodes up")
    tab.evaluate("document.getElementById('filter').focus()")
    tab.browser.call("Input.insertText", text="n")
    tab.evaluate("document.querySelector('main button').focus(); getSelection().selectAllChildren(document.querySelector('figcaption'))")
    state = "[document.activeElement.className, String(getSelection()), document.getElementById('filter').value, scrollY > 0]"
    before, killed_at = tab.evaluate(state), time.monotonic()
    cluster.kill("n1")
    tab.wait_for_text("n1: connection refused")
    seconds = time.monotonic() - killed_at
    print(f"the page showed the killed node after {seconds:.1f} s")
    checks.expect("a killed node shows within five seconds", seconds < 5)
    checks.expect("the reader has a focus, a selection, a filter and a scroll position", all(before), str(before))
    checks.expect_eq("a refresh keeps them", before, tab.evaluate(state))
    tab.resize(1200)


def start_console(cluster, *flags):
    console = subprocess.Popen([cluster.program, "console", *flags], stdout=subprocess.PIPE, text=True)
    atexit.register(console.kill)
    return console, console.stdout.readline().strip()


def check_behaviour(cluster, shots, tab, checks):
    cluster.start()
    cluster.retry("namespace create orders --jurisdiction eu --replicas 2")
    console, url = start_console(cluster, "--show-keys", "--endpoints", ",".join(cluster.endpoints))
    check_other_origin(tab, checks, url)
    tab.open(url)
    tab.resize(1200)
    make_history(tab, cluster)
    check_layouts(tab, checks, shots, lambda: [cluster.retry(line) for line in (f"put {MARKUP_KEY} b", "get a", "put a b --namespace orders")])
    cluster.retry("namespace set orders --quota 1KiB --allow clients:orders")
    tab.show("cluster")
    wait_for("the quota to fill", lambda: "space exceeded" in cluster.attempt(f"put large {'x' * 10_000} --namespace orders").stderr)
    tab.wait_for_text("namespace orders has exceeded its quota")
    check_hung_node(tab, cluster)
    check_killed_node(tab, checks, cluster)
    problems = browser_problems(tab.browser.events, url)
    checks.expect_eq("errors in the browser", [], problems["error"])
    checks.expect_eq("requests to other origins", [], [request for request in problems["request"] if not request.startswith(url.split("#")[0])])
    cluster.kill()
    tab.wait_for_text("has lost the cluster")
    checks.expect_contains("the notice has the age", " s old", tab.evaluate("document.getElementById('notice').innerText"))
    checks.expect_contains("old figures are grey", "grayscale", tab.evaluate("getComputedStyle(document.querySelector('main')).filter"))
    tab.evaluate("scrollTo(0, 0)")
    tab.save(shots / "small-lost-1200-light.png", 1200)
    cluster.launch()
    tab.wait_for_text("3 of 3 nodes up")
    checks.expect("the notice ends by itself", tab.evaluate("document.getElementById('notice').hidden"))
    console.kill()
    tab.wait_for_text("has lost its server")


@contextlib.contextmanager
def repeating(action, interval_seconds):
    """Starts `action` at a fixed rate, however long each call takes."""
    has_ended, calls = threading.Event(), []

    def repeat():
        while not has_ended.wait(interval_seconds):
            calls.append(threading.Thread(target=action))
            calls[-1].start()

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        has_ended.set()
        thread.join()
        for call in calls:
            call.join()


def wait_for_nodes_up(tab, checks, up_count, node_count):
    """The heading, the verdict and the rows must agree at every moment on the way."""
    read = "['h1', '.problems', 'tbody'].map(selector => document.querySelector(selector).innerText)"
    contradictions = set()

    def has_changed():
        heading, verdict, rows = tab.evaluate(read)
        up, total = map(int, re.match(r"(\d+) of (\d+)", heading).groups())
        absent = re.search(r"(\d+) of \d+ nodes (is|are)", verdict)
        if {int(absent[1]) if absent else 0, rows.count("unreachable")} != {total - up}:
            contradictions.add((heading, verdict))
        return (up, total) == (up_count, node_count)

    wait_for(f"{up_count} of {node_count} nodes to be up", has_changed)
    checks.expect_eq("the heading, the verdict and the rows agree", set(), contradictions)


def check_zones(tab, checks, cluster):
    tab.show("cluster")
    checks.expect("zones are on a world map", tab.evaluate("!!document.querySelector('figure .land')"))
    tab.show("residency")
    tab.wait_for_text("eu-central-1b")
    checks.expect("zones are on the map of residency", "not on the map" not in tab.evaluate("document.body.textContent"))

    cluster.retry("audit report report.html")
    report = (cluster.directory / "report.html").read_text()
    checks.expect("zones are on the maps of the audit report", "eu-central-1b" in report and "not on the map" not in report)


def check_advice(tab, checks, cluster, shots):
    cluster.retry("member move-leader n4 --namespace orders")
    tab.click("nav [data-view=advice]")
    with repeating(lambda: cluster.post("n1", "kv/put", {"key": "YQ==", "value": "Yg=="}, "orders"), 0.05):
        tab.wait_for_cell("orders", "Advice", "eu-west-1a would gain")
        tab.save(shots / "verdict-advice.png", 1200)
        commands = tab.cell("orders", "Commands")
        for command in commands.split("concur ")[1:]:
            cluster.retry(command)

        tab.wait_for_cell("orders", "Advice", "eu-west-1a has gained")
        checks.expect("advice that was followed disappears", commands != tab.cell("orders", "Commands"))
        tab.save(shots / "verdict-followed.png", 1200)


def check_warning(tab, checks, cluster, shots):
    cluster.retry("namespace set books --quota 100KiB --allow clients:books")
    cluster.retry(f"put large {'x' * 85_000} --namespace books")
    tab.show("cluster")
    tab.wait_for_text("HEALTHY")
    checks.expect("a warning is not in a red box", tab.evaluate("!!document.querySelector('.problems.warnings')"))
    tab.save(shots / "verdict-warning.png", 1200)
    cluster.retry("namespace set books --quota 10MiB")


def check_backup_outside_rule(tab, cluster):
    tab.show("residency")
    tab.wait_for_cell("books", "Verdict", "has no rule")
    cluster.retry("snapshot save books.snapshot --namespace books --region tokyo")
    cluster.retry(f"namespace set books --regions {EUROPE}")
    tab.wait_for_cell("books", "Verdict", "does not meet its rule")
    tab.wait_for_text("Data may be stored against its rule in 1 namespace")


def check_lost_voter(tab, checks, cluster, shots):
    tab.show("cluster")
    tab.evaluate("document.querySelector('main [data-filter=n2]').focus()")
    cluster.kill("n4")
    wait_for_nodes_up(tab, checks, 3, 4)
    checks.expect_eq("the focus stays with its node", "n2", tab.evaluate("document.activeElement.innerText"))

    tab.show("namespaces")
    checks.expect_contains("a namespace is marked for its lost voter", "its voter n4: unreachable", tab.cell("orders", "State and moves"))
    checks.expect_eq("a namespace without that voter is not", "ready", tab.cell("books", "State and moves"))
    tab.save(shots / "verdict-namespaces.png", 1200)


def check_lost_disk_outside_rule(tab, cluster, shots):
    cluster.retry(f"namespace set orders --regions {EUROPE} --members n1,n2,n3 --allow tolerance:orders --wait false")
    cluster.retry("node remove n4 --force")
    tab.show("residency")
    tab.wait_for_cell("orders", "Findings", "left the cluster without a scrub")
    tab.wait_for_cell("orders", "Verdict", "does not meet its rule")
    tab.wait_for_text("Data may be stored against its rule in 2 namespaces")
    tab.save(shots / "verdict-residency.png", 1200)


def check_lost_endpoint(tab, checks, cluster, shots):
    tab.show("cluster")
    wait_for_nodes_up(tab, checks, 3, 3)
    cluster.stop("n1")
    wait_for_nodes_up(tab, checks, 2, 3)
    tab.wait_for_text("1 of 3 nodes is down")
    wait_for("the notice to end", lambda: tab.evaluate("document.getElementById('notice').hidden"))
    tab.save(shots / "verdict-cluster.png", 1200)


def check_failed_requests(tab, checks, cluster, shots):
    def failures_per_second():
        found = re.search(r"([\d.]+)\D* fail", tab.cell("default", "Requests"))
        return float(found[1]) if found else 0

    cluster.kill("n2")
    wait_for_nodes_up(tab, checks, 1, 3)
    tab.click("nav [data-view=latency]")
    with repeating(lambda: cluster.attempt("put a b --timeout 1s", node="n3"), 0.5):
        wait_for("two failures a second", lambda: 1.7 <= failures_per_second() <= 2.3)
        checks.expect("failed requests are requests", "No requests" not in tab.evaluate("document.body.innerText"))
        tab.save(shots / "verdict-failures.png", 1200)


def check_verdicts(cluster, shots, tab, checks):
    for name, node in cluster.nodes.items():
        distances = [f"{other}={120 if 'n4' in (name, other) else 10}ms" for other in ZONES if other != name]
        node.flags = ["--distance", ",".join(distances)]
    cluster.start()
    cluster.retry("namespace create orders --members n1,n2,n4")
    cluster.retry("namespace create books --members n1,n2,n3")
    console, url = start_console(cluster, "--endpoints", cluster.endpoints[0])
    tab.open(url)
    tab.resize(1200)

    check_zones(tab, checks, cluster)
    check_advice(tab, checks, cluster, shots)
    check_warning(tab, checks, cluster, shots)
    check_backup_outside_rule(tab, cluster)
    check_lost_voter(tab, checks, cluster, shots)
    check_lost_disk_outside_rule(tab, cluster, shots)
    check_lost_endpoint(tab, checks, cluster, shots)
    check_failed_requests(tab, checks, cluster, shots)
    console.kill()


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("concur")
    parser.add_argument("--shots", type=pathlib.Path, required=True, metavar="DIRECTORY")
    args, checks = parser.parse_args(), Checks()
    args.shots.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory:
        browser = Browser(f"{directory}/profile")
        try:
            with Cluster(args.concur, REGIONS, StartMode.FILE, flags=["--log-segment-bytes", "1MiB"]) as cluster:
                check_behaviour(cluster, args.shots, Tab(browser), checks)
            with Cluster(args.concur, ZONES, StartMode.NODES, flags=["--log-segment-bytes", "1MiB"]) as cluster:
                check_verdicts(cluster, args.shots, Tab(browser), checks)
        finally:
            browser.process.terminate()
            browser.process.wait()
    checks.finish()


if __name__ == "__main__":
    main()
