"""Follows the demo's incident in Chromium from failure to recovery, for tests/system/operator/demo.rs.

The argument is the dashboard's URL. If SCREENSHOTS names a directory, each stage is saved there.
"""
import os
import re
import sys
from pathlib import Path

from axe_core_python.sync_playwright import Axe
from playwright.sync_api import Browser, Page, expect, sync_playwright

base = sys.argv[1]
errors: list[str] = []
loads: list[str] = []


def visit(browser: Browser, path: str) -> Page:
    page = browser.new_page(locale="en-US", timezone_id="UTC", viewport={"width": 1280, "height": 800})
    page.on("console", lambda message: errors.append(message.text))
    page.on("pageerror", lambda error: errors.append(str(error)))
    page.on("load", lambda loaded: loads.append(loaded.url.removeprefix(base)))
    page.goto(f"{base}/{path}")
    return page


def save(page: Page, stage: str) -> None:
    if directory := os.environ.get("SCREENSHOTS"):
        page.screenshot(path=Path(directory) / f"{stage}.png", full_page=True)


def check_countdown(page: Page) -> None:
    expect(page.locator(".headline")).to_contain_text("it will be fenced in")
    countdown = page.locator("[data-countdown]")
    seconds = int(countdown.inner_text().split()[0])
    expect(countdown).to_have_text(re.compile("^(" + "|".join(map(str, range(seconds))) + ") s$"))
    expect(page.locator("#gates tbody tr")).to_have_count(9)
    expect(page.locator("#gates")).to_contain_text(re.compile(r"1 of \d+ hosts failed"))
    expect(page.locator("#instances")).to_contain_text("can be evacuated")
    expect(page.locator("#instances tr", has_text="ci-runner")).to_contain_text("would stay down")
    save(page, "countdown")


def check_evacuation(page: Page) -> None:
    expect(page.locator(".steps .done", has_text="Fenced")).to_contain_text("after")
    expect(page.locator("#instances tr", has_text="db-4")).to_contain_text(re.compile("on compute-[^4]"))
    save(page, "evacuating")
    expect(page.locator(".steps .done", has_text="Instances recovered")).to_contain_text("after")
    expect(page.locator("#instances tbody tr", has_text="running on")).to_have_count(3)
    expect(page.locator("#journal tbody tr").first).to_contain_text("first evidence")
    expect(page.locator("#journal tbody tr", has_text="is recovered: running on")).to_have_count(3)
    expect(page.locator("#journal")).to_contain_text("3 of 4 instances recovered, 1 opted out")
    save(page, "evacuated")


def check_accessibility(page: Page) -> None:
    for scheme, width in [("dark", 390), ("light", 1280)]:
        page.emulate_media(color_scheme=scheme)
        page.set_viewport_size({"width": width, "height": 800})
        violations = Axe().run(page)["violations"]
        errors.extend(f"{page.url} {scheme}: {one['id']} {one['nodes'][0]['html']}" for one in violations)
        if page.evaluate("document.documentElement.scrollWidth > innerWidth"):
            errors.append(f"{page.url} {scheme}: wider than the screen")


def main() -> None:
    expect.set_options(timeout=90_000)
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path="/usr/bin/chromium", args=["--no-sandbox"])
        fleet = visit(browser, "")
        card = fleet.locator(".failovers .card")
        expect(fleet.locator(".decider")).to_contain_text("auto")
        expect(fleet.locator("#demo")).to_contain_text("are simulated")
        page = visit(browser, "incidents")
        expect(card).to_contain_text("Incident 1")
        # click() waits for a stable element, which live updates can prevent on a busy machine.
        page.get_by_role("link", name="Incident 1").dispatch_event("click")
        check_countdown(page)
        save(fleet, "fleet")
        check_evacuation(page)
        check_accessibility(page)
        check_accessibility(fleet)
        expect(page.locator(".headline")).to_contain_text("The host is back in service")
        expect(card).to_have_count(0)
        save(page, "closed")
        assert loads == ["/", "/incidents", "/incidents/1"], loads
        fleet.get_by_role("button", name="Cut all storage").click()
        expect(fleet.locator("main")).to_contain_text("No host is fenced for this")
        save(fleet, "outage")
        browser.close()
    sys.exit("\n".join(errors) or None)


main()
