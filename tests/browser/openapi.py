"""Validates the API's real responses against its own OpenAPI document, for tests/system/operator/incidents.rs.

Arguments: the dashboard's URL, and then requests as STATUS:PATH. Undocumented fields are errors too. If `--all` comes
first, every documented route must be among the successful requests.
"""
import json
import re
import sys
import urllib.error
import urllib.request
from typing import Any

from jsonschema import Draft202012Validator

# A proxy from the environment must not get these requests.
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def closed(schema: Any, is_part: bool = False) -> Any:
    """Forbids undeclared fields. The parts of an `allOf` stay open, since each declares only some."""
    if isinstance(schema, list):
        return [closed(item, is_part) for item in schema]
    if not isinstance(schema, dict):
        return schema
    result = {key: closed(value, key == "allOf") for key, value in schema.items()}
    if "$ref" in schema and not is_part:
        result["unevaluatedProperties"] = False
    return result


def check(base: str, document: dict[str, Any], status: str, path: str) -> tuple[str, list[str]]:
    """Returns the request's route, and what is wrong with the response."""
    target, _, query = path.partition("?")
    route = next(route for route in document["paths"] if re.fullmatch(re.sub(r"{\w+}", "[^/]+", route), target))
    operation = document["paths"][route]["get"]
    parameters = {parameter["name"] for parameter in operation.get("parameters", [])}
    errors = [f"undocumented parameter {name}" for name in re.findall(r"(\w+)=", query) if name not in parameters]
    try:
        response = OPENER.open(base + path, timeout=20)
    except urllib.error.HTTPError as error:
        response = error
    with response:
        if str(response.status) != status:
            return route, [f"status {response.status}: {response.read()!r}"]
        content = operation["responses"][status].get("content")
        kind = response.headers.get_content_type()
        schema = content and content[kind]["schema"]
        if schema and kind.endswith("json"):
            validator = Draft202012Validator({**schema, "components": document["components"]})
            errors += [f"{error.json_path}: {error.message}" for error in validator.iter_errors(json.load(response))]
    return route, errors


def main() -> None:
    base, *requests = [argument for argument in sys.argv[1:] if argument != "--all"]
    document = closed(json.load(OPENER.open(base + "/v1/openapi.json")))
    untested = set(document["paths"]) if "--all" in sys.argv else set()
    errors = []
    for request in requests:
        status, path = request.split(":", 1)
        route, found = check(base, document, status, path)
        errors += [f"{path}: {error}" for error in found]
        if status == "200":
            untested.discard(route)
    errors += [f"{route} was not requested" for route in untested]
    sys.exit("\n".join(errors) or None)


main()
