"""Checks that the pages say nothing false, for tests/system/operator/true_pages.rs.

Arguments: the dashboard's URL and the name of a check. Each printed line is a `compute-ha` command for the test, which
answers when it is done.
"""

import re
import sys

from playwright.sync_api import expect, sync_playwright

base, name = sys.argv[1:]
PROJECT = "14eb1f1e552c8ac1a38869a7d505ab1f"


def run(command):
    print(command, flush=True)
    sys.stdin.readline()


def visit(page, path):
    page.goto(base + path)
    return page.locator("main")


def apply(page, field, value):
    page.locator(f"input[name={field}]").fill(value)
    with page.expect_navigation():
        page.get_by_role("button", name="Apply").click()


def stored_records(page):
    # The reader is an hour ahead of UTC, in which the host is switched on at 08:10.
    main = visit(page, "/incidents/2")
    expect(main).to_contain_text(re.compile(r"will be switched on at 1/15/2027, 9:10:00.*maintenance steady-2"))

    main = visit(page, "/incidents/1")
    expect(main.get_by_role("row", name="waited")).to_contain_text("stayed")
    expect(main.get_by_role("row", name="under-way")).to_contain_text("unanswered")
    expect(main).to_contain_text("Its boot is not safe")
    expect(visit(page, "/hosts/steady-1?span=hour")).to_contain_text("steady-1 was fenced in incident 1")

    main = visit(page, "/outages")
    expect(page.locator("#projects")).to_contain_text("1 d 2 h 3 min 4 s")
    apply(page, "project", "shpo")
    expect(main).to_contain_text("unknown project shpo")
    apply(page, "project", "")
    apply(page, "instance", "0a1b2c3d")
    expect(main).to_contain_text("Outages: 1.")
    apply(page, "project", PROJECT)
    for width in (1920, 375):
        page.set_viewport_size({"width": width, "height": 1200})
        expect(main.get_by_role("columnheader", name="Down for")).to_be_in_viewport(ratio=1)
    page.go_back()
    expect(page.locator("input[name=project]")).to_have_value("")
    expect(page.locator("#selection")).to_contain_text("0a1b2c3d")
    expect(page.locator("#selection")).not_to_contain_text(PROJECT)


def past_events(page):
    for path in ("/events", "/events?host=n1", "/hosts/n1"):
        main = visit(page, path)
        expect(main).to_contain_text("the collector or its network was unavailable")
        expect(main).not_to_contain_text("stopped reporting")
    # The storage was lost from 08:00:11 to 08:00:31 UTC, and the filter takes the reader's own times.
    main = visit(page, "/events")
    page.locator("input[name=since]").fill("2027-01-15 09:00:15")
    apply(page, "until", "2027-01-15 09:00:20")
    expect(main).to_contain_text('affected instances: "=web"')
    expect(main).not_to_contain_text("newcomer")


def mass_failure(page):
    card = visit(page, "/").locator("#incident-1")
    expect(card).to_contain_text(re.compile("begins as soon as they open:.*Mass failure"))
    expect(card).to_contain_text("opens without an approval once few enough hosts count as failed")
    expect(card).to_contain_text("compute-ha approve 1")
    main = visit(page, "/incidents/1")
    expect(page.locator("#gates")).to_contain_text("Operator")
    expect(main).not_to_contain_text("no approval is required")
    run("approve 1")
    expect(page.locator("#gates")).to_contain_text("approved by")
    expect(main).to_contain_text("extended because")
    expect(main).not_to_contain_text("cut short")


def refused_login(page):
    visit(page, "/events")
    page.route(base + "/events", lambda route: route.fulfill(status=401))
    notice = page.get_by_role("alert")
    expect(notice).to_contain_text(re.compile("log in again.*last update was at .*\\d"), use_inner_text=True)
    expect(notice).not_to_contain_text("does not answer", use_inner_text=True)

    # An error page has no clock.
    page.locator("#clock time").evaluate("clock => clock.remove()")
    page.route(base + "/events", lambda route: route.abort())
    expect(notice).to_have_text("This page is out of date: the server does not answer.", use_inner_text=True)


def operator_at_work(page):
    heading = visit(page, "/coverage").locator("h1")
    expect(heading).to_have_text(re.compile("^[1-9].* would be recovered"))
    run("pause --until 10min --reason '`storage`'")
    expect(heading).to_have_text(re.compile("^(Outdated|0 of)"), timeout=8_000)
    expect(heading).to_have_text(re.compile("^0 of"), timeout=30_000)
    chinese = page.context.browser.new_context(locale="zh-CN").new_page()
    main = visit(chinese, "/coverage")
    expect(main).to_contain_text("已暂停隔离")
    expect(chinese.locator("#gaps")).to_contain_text("等待，或运行")
    expect(visit(chinese, "/hosts/compute-1")).to_contain_text("'storage'")
    visit(page, "/coverage?name=compute-1")
    expect(page.locator("#results caption").first).to_be_in_viewport()
    run("pause --end")
    expect(visit(page, "/events")).to_contain_text("has ended the pause")

    # The demo has cut the storage of compute-4 meanwhile.
    main = visit(page, "/incidents/1")
    expect(main).to_contain_text("still down")
    expect(page.locator("#journal")).to_contain_text("forcing the Nova service down", timeout=90_000)
    run("abandon 1 --reason test")
    page.get_by_role("button", name="Repair everything").click()
    main = visit(page, "/")
    expect(main).to_contain_text(re.compile("compute-4 is still disabled in Nova.*--enable.*compute-4 nova-compute"))
    expect(main.locator("h1")).not_to_contain_text("No problems")
    run("status --problems")


expect.set_options(timeout=45_000)
with sync_playwright() as playwright:
    browser = playwright.chromium.launch(executable_path="/usr/bin/chromium", args=["--no-sandbox"])
    context = browser.new_context(locale="en-US", timezone_id="Europe/Berlin", viewport={"width": 1280, "height": 1000})
    globals()[name](context.new_page())
    browser.close()
