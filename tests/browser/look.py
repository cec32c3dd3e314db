"""Looks at the dashboard with a real browser, for tests/system/operator/dashboard.rs.

Opens an address and says `ready` when the words of the first argument after it are there. Then it waits, without loading the page again,
until the words of the second are; meanwhile, the cursor is in a field. Ends with an error if the browser complains of anything, or axe-core of any page.
"""
import sys

from axe_core_python.sync_playwright import Axe
from playwright.sync_api import expect, sync_playwright

LIMIT_MS = 30_000

address, before, after, *pages = sys.argv[1:]
complaints = []

with sync_playwright() as playwright:
    browser = playwright.chromium.launch(executable_path="/usr/bin/chromium", args=["--no-sandbox"])
    page = browser.new_page()
    # A refusal by the policy comes here too.
    page.on("console", lambda message: complaints.append(message.text))
    page.on("pageerror", lambda error: complaints.append(str(error)))
    page.goto(address)
    main = page.locator("main")
    expect(main).to_contain_text(before, timeout=LIMIT_MS)
    title = page.title()
    page.get_by_role("searchbox").focus()
    print("ready", flush=True)
    expect(page).not_to_have_title(title, timeout=LIMIT_MS)
    expect(main).to_contain_text(after, timeout=LIMIT_MS)
    expect(page.get_by_role("searchbox")).to_be_focused()
    for colours, width in [("light", 1280), ("dark", 390)]:
        page.emulate_media(color_scheme=colours)
        page.set_viewport_size({"width": width, "height": 800})
        for path in pages:
            page.goto(address + path)
            found = Axe().run(page)["violations"]
            complaints += [f"{path} {colours}: {one['id']} {one['nodes'][0]['html']}" for one in found]
            if page.evaluate("document.documentElement.scrollWidth > innerWidth"):
                complaints.append(f"{path} {colours}: wider than the screen")
    browser.close()

sys.exit("\n".join(complaints) or None)
