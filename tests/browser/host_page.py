"""Checks the host page in Chromium, behind a reverse proxy's sub-path, for tests/system/operator/dashboard.rs.

Arguments: the dashboard's address, a host, the gateway that will be cut, and a healthy gateway. Prints `cut` and
`restore` when the test should do so. The agent's loss threshold must be 25 %.
"""
import http.client
import re
import sys
import threading
from contextlib import closing, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from playwright.sync_api import Locator, Page, expect, sync_playwright

PREFIX = "/tools/compute-ha"

upstream, host, cut, healthy = sys.argv[1:]
errors: list[str] = []


class Proxy(BaseHTTPRequestHandler):
    """Forwards requests below PREFIX without it, and adds no header."""

    def do_GET(self) -> None:
        if not self.path.startswith(PREFIX + "/"):
            errors.append(f"request outside the sub-path: {self.path}")
            self.send_error(404)
            return
        with closing(http.client.HTTPConnection(upstream)) as connection, suppress(ConnectionError):
            connection.request("GET", self.path.removeprefix(PREFIX), headers=dict(self.headers))
            response = connection.getresponse()
            self.send_response_only(response.status)
            for name, value in response.getheaders():
                if name != "transfer-encoding":
                    self.send_header(name, value)
            self.end_headers()
            while chunk := response.read1():
                self.wfile.write(chunk)


def chart(page: Page, title: str) -> Locator:
    return page.locator("figure", has_text=title)


def expect_tooltip(page: Page, selector: str, text: str) -> None:
    """Points at the last matching element. Retries, because a live update can move it."""
    centre = """selector => {
        const box = [...document.querySelectorAll(selector)].at(-1).getBoundingClientRect();
        return [box.x + box.width / 2, box.y + box.height / 2];
    }"""
    for _ in range(20):
        page.mouse.move(*page.evaluate(centre, selector))
        shown = page.get_by_role("tooltip").all_inner_texts()
        if shown and re.search(text, shown[0]):
            return
    raise AssertionError(f"the tooltip of {selector} is {shown}, expected {text}")


def check_links(page: Page, base: str) -> None:
    links = page.evaluate("[...document.links].map(link => link.href)")
    assert links and all(link.startswith(base) for link in links), links


def check_healthy(page: Page) -> None:
    expect(page.locator(".ranges [aria-current]")).to_have_text("5 minutes")
    expect(page.locator("figure")).to_have_count(4)
    loss = chart(page, f"Loss ratio, gateway {cut}")
    expect(loss.locator("text.y")).to_have_text(["0 %", "25 %", "50 %", "75 %", "100 %"])
    expect(loss.locator("text.x")).to_have_text([re.compile(r"^\d\d:\d\d$")] * 5)
    expect(loss.locator(".legend")).to_contain_text("Threshold 25 %")
    expect(loss.locator("line.threshold")).to_have_attribute("y1", "75.00%")
    expect_tooltip(page, f'[aria-label="Round-trip time, gateway {cut}"] circle', r"GMT\+8\n[\d.]+ ms$")


def check_outage(page: Page) -> None:
    loss = chart(page, f"Loss ratio, gateway {cut}")
    expect(loss.locator("rect.outage").last).to_be_visible()
    expect(loss.locator("circle").last).to_have_attribute("cy", "0.00%")
    expect_tooltip(page, f'[aria-label="Loss ratio, gateway {cut}"] circle', r"\n100 %$")
    expect(chart(page, healthy).locator("rect.outage")).to_have_count(0)
    expect(page.locator(".events")).to_contain_text(f"{host} lost connectivity to gateway {cut} (ongoing)")


def check_chinese(page: Page) -> None:
    expect(page.locator(".incidents")).to_contain_text(re.compile(f"{host} 无法访问网关 {cut}.*：无应答"))
    expect(page.locator(".events")).to_contain_text(f"{host} 与网关 {cut} 的连接中断（仍在持续）")
    expect(chart(page, f"网关 {cut} 丢包率")).to_contain_text("阈值 25 %")


def check_recovery(page: Page) -> None:
    expect(page.locator(".events")).to_contain_text(f"{host} lost connectivity to gateway {cut} for ")
    loss = chart(page, f"Loss ratio, gateway {cut}")
    for span in ["1 hour", "24 hours", "7 days", "5 minutes"]:
        page.get_by_role("link", name=span).click()
        expect(page.locator(".ranges [aria-current]")).to_have_text(span)
        expect(loss.locator("rect.outage").last).to_be_visible()
    expect(loss.locator("circle").last).to_have_attribute("cy", "100.00%")


def main() -> None:
    proxy = ThreadingHTTPServer(("127.0.0.1", 0), Proxy)
    threading.Thread(target=proxy.serve_forever, daemon=True).start()
    base = f"http://127.0.0.1:{proxy.server_port}{PREFIX}/"
    expect.set_options(timeout=30_000)
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path="/usr/bin/chromium", args=["--no-sandbox"])
        page = browser.new_page(locale="en-US", timezone_id="Asia/Shanghai", viewport={"width": 1280, "height": 1200})
        page.on("console", lambda message: errors.append(message.text))
        page.on("pageerror", lambda error: errors.append(str(error)))
        with page.expect_response(base + "live"):
            page.goto(f"{base}hosts/{host}")
        check_healthy(page)
        print("cut", flush=True)
        check_outage(page)
        with browser.new_page(locale="zh-CN", java_script_enabled=False) as chinese:
            chinese.goto(page.url)
            check_chinese(chinese)
        for name in ["Events", "Pipeline", "Fleet", host]:
            page.get_by_role("link", name=name, exact=True).click()
            page.wait_for_load_state()
            check_links(page, base)
        print("restore", flush=True)
        check_recovery(page)
        browser.close()
    sys.exit("\n".join(errors) or None)


main()
