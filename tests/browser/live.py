"""Checks that an open page is current or says that it isn't, for tests/system/operator/live_page.rs.

Arguments: the dashboard's URL and the name of a check. Each printed line is a step for the test, which answers when
it is done.
"""
import http.client
import re
import sys
import threading
from contextlib import closing, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from playwright.sync_api import expect, sync_playwright

base, name = sys.argv[1:]


def step(words):
    print(words, flush=True)
    sys.stdin.readline()


def expect_notice(page):
    notice = page.get_by_role("alert")
    expect(notice).to_contain_text("out of date", timeout=15_000)
    expect(notice).to_be_in_viewport()
    expect(page).to_have_title(re.compile("^Out of date"))


def frozen_dashboard(page):
    page.set_viewport_size({"width": 800, "height": 300})
    page.goto(base)
    expect(page.get_by_role("alert")).to_be_hidden()
    page.evaluate("scrollTo(0, document.body.scrollHeight)")
    step("freeze dashboard")
    step("cut 1")
    expect_notice(page)
    step("thaw dashboard")
    expect(page.locator("main")).to_contain_text("Incident 1 on")
    expect(page.get_by_role("alert")).to_be_hidden()


class Proxy(BaseHTTPRequestHandler):
    is_failing = False

    def log_message(self, *_):
        pass

    def do_GET(self):
        if Proxy.is_failing:
            self.send_error(502)
            return
        with closing(http.client.HTTPConnection(base.removeprefix("http://"))) as connection, suppress(ConnectionError):
            connection.request("GET", self.path)
            response = connection.getresponse()
            self.send_response_only(response.status)
            self.send_header("content-type", response.getheader("content-type"))
            self.end_headers()
            while (chunk := response.read1()) and not Proxy.is_failing:
                self.wfile.write(chunk)


def failing_proxy(page):
    proxy = ThreadingHTTPServer(("127.0.0.1", 0), Proxy)
    threading.Thread(target=proxy.serve_forever, daemon=True).start()
    front = f"http://127.0.0.1:{proxy.server_port}/"
    with page.expect_response(front + "live"):
        page.goto(front)
    with page.expect_response(lambda response: response.url == front + "live" and response.status == 502):
        Proxy.is_failing = True
        step("cut 1")
    expect_notice(page)
    assert "502" not in page.title(), page.title()
    with page.expect_response(lambda response: response.url == front + "live" and response.ok):
        Proxy.is_failing = False
    expect(page.locator("main")).to_contain_text("Incident 1 on")
    expect(page.get_by_role("alert")).to_be_hidden()


def reader_at_work(page):
    step("cut 1")
    page.goto(base + "/incidents")
    expect(page.locator("main")).to_contain_text("Incident 1")
    listing = page.context.new_page()
    listing.goto(base + "/incidents")
    field = listing.locator("input[name=host]")
    field.fill("typed")

    page.set_viewport_size({"width": 280, "height": 800})
    page.goto(base + "/incidents/1")
    command = page.locator("code", has_text="compute-ha confirm-identity").last
    command.click(click_count=3)
    copied = page.evaluate("getSelection().toString().trim()")
    step(copied)
    expect(page.locator("#journal")).to_contain_text(re.compile("confirmed", re.I))

    # The heading ends with the incident's state, which the approval changes.
    page.locator("h1").evaluate("""heading => {
        const title = heading.firstChild;
        getSelection().setBaseAndExtent(title, 0, title, title.length);
    }""")
    selected = page.evaluate("getSelection().toString()")
    table = page.locator("#gates .table")
    scrolled = table.evaluate("table => { table.scrollLeft = 30; return table.scrollLeft }")
    assert selected and scrolled, (selected, scrolled)
    step("compute-ha approve 1")
    expect(page.locator("#journal")).to_contain_text("approved")
    assert page.evaluate("getSelection().toString()") == selected
    assert table.evaluate("table => table.scrollLeft") == scrolled

    step("cut 2")
    expect(listing.locator("main")).to_contain_text("Incident 2")
    expect(field).to_have_value("typed")
    expect(field).to_be_focused()


def open_extended_incident(page):
    step("cut 1")
    step("cut 2")
    page.goto(base + "/incidents/1")
    expect(page.locator("main")).to_contain_text("Grace period: 300 s")


def approved_grace(page):
    open_extended_incident(page)
    step("compute-ha approve 1")
    expect(page.locator("#journal")).to_contain_text("approved")
    expect(page.locator("main")).to_contain_text(re.compile("Grace period: 300 s.*cut short by the approval", re.S))


def steady_countdown(page):
    open_extended_incident(page)
    countdown = page.locator("[data-countdown]").first
    seconds = 300
    # The failure is 40 s old when it is reported.
    while seconds > 100:
        expect(countdown).not_to_have_text(f"{seconds} s")
        assert "no current assessment" not in page.locator("main").inner_text()
        left = int(countdown.inner_text().split()[0])
        assert left <= seconds + 2, (left, seconds)
        seconds = left


def frozen_decider(page):
    step("report coverage")
    page.goto(base + "/coverage")
    expect(page.locator("h1")).to_contain_text("49 of 50 instances")
    step("freeze decider")
    expect(page.locator("h1")).to_contain_text(re.compile("^0 of 50 instances"))


def no_collector(page):
    page.goto(base + "/pipeline")
    expect(page.locator("h1")).to_contain_text("No collector")


expect.set_options(timeout=45_000)
with sync_playwright() as playwright:
    browser = playwright.chromium.launch(executable_path="/usr/bin/chromium", args=["--no-sandbox"])
    globals()[name](browser.new_context(locale="en-US").new_page())
    browser.close()
