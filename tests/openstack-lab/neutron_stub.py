"""A stand-in for Neutron without networks. Nova only requests lists, and all of them are empty."""
import json
from collections.abc import Callable
from typing import Any


def application(environ: dict[str, Any], start_response: Callable[..., object]) -> list[bytes]:
    path = environ["PATH_INFO"].strip("/").split("/")
    answer: dict[str, Any]
    if path == [""]:
        url = f"http://{environ['HTTP_HOST']}/v2.0/"
        status, answer = "200 OK", {"versions": [
            {"id": "v2.0", "status": "CURRENT", "links": [{"rel": "self", "href": url}]}]}
    elif environ["REQUEST_METHOD"] == "GET" and len(path) == 2:
        status, answer = "200 OK", {path[1].replace("-", "_"): []}
    else:
        status, answer = "404 Not Found", {"NeutronError": {
            "type": "NotFound", "message": "this stand-in has no networks", "detail": ""}}
    body = json.dumps(answer).encode()
    start_response(status, [("Content-Type", "application/json"), ("Content-Length", str(len(body)))])
    return [body]
