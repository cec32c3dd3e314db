"""Serves one OpenStack API. Usage: python serve.py MODULE PORT [EVENTS_FILE].

With EVENTS_FILE, every evacuation request is recorded there on arrival, independently of what its sender claims.
Each line `STATUS PATTERN` of /etc/api-faults/PORT makes the requests fail whose method, path and body match.
With the status `hang`, they are listed in /var/log/hung-requests, and fail only once no such line matches any more.
With `hold`, they wait in the same way, and are then served.
"""
import importlib
import io
import os
import re
import sys
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

Application = Callable[[dict[str, Any], Callable[..., Any]], Iterable[bytes]]


def injected_status(faults: Path, request: str) -> str | None:
    for line in faults.read_text().splitlines() if faults.exists() else []:
        status, pattern = line.split(maxsplit=1)
        if re.search(pattern, request):
            return status
    return None


def hang(faults: Path, request: str, status: str) -> None:
    with open("/var/log/hung-requests", "a") as file:
        print(request, file=file)
    while injected_status(faults, request) == status:
        time.sleep(0.2)


def intercepting(application: Application, faults: Path, events: list[str]) -> Application:
    def wrapper(environ: dict[str, Any], start_response: Callable[..., Any]) -> Iterable[bytes]:
        path, body = environ["PATH_INFO"], b""
        if path.endswith("/action"):
            body = environ["wsgi.input"].read()
            environ["wsgi.input"] = io.BytesIO(body)
        request = f"{environ['REQUEST_METHOD']} {path} {body.decode()} {environ['QUERY_STRING']}"
        status = injected_status(faults, request)
        if status in ("hang", "hold"):
            hang(faults, request, status)
            status = "503" if status == "hang" else None
        if status:
            start_response(f"{status} Injected", [])
            return []
        # With `force`, the request only tests the right.
        if events and b'"evacuate"' in body and b'"force"' not in body:
            with open(events[0], "a") as file:
                print(f"{time.time():.3f} evacuate {path.split('/')[-2]} {os.getloadavg()[0]:.1f}", file=file)
        return application(environ, start_response)

    return wrapper


def main() -> None:
    module, port, *events = sys.argv[1:]
    # The services parse the command line when they are imported, and name their reply queues after the program.
    sys.argv[:] = [module]
    application = importlib.import_module(module).application
    # Otherwise Neutron fails to list ports until it has listed something else.
    importlib.import_module("sqlalchemy.orm").configure_mappers()
    # The services need HAProxy's X-Forwarded-Proto for the links in their answers.
    importlib.import_module("waitress").serve(
        intercepting(application, Path("/etc/api-faults", port), events), host="0.0.0.0", port=int(port), threads=8,
        clear_untrusted_proxy_headers=False)


if __name__ == "__main__":
    main()
