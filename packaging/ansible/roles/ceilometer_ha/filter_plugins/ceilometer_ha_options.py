"""Works with the programs' options: which of them a host gets, a node's mode, and what the role calls them."""
from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from typing import Any

Options = Mapping[str, Mapping[str, Any]]

AGENT, COLLECTOR, COMMANDS, DECIDER = ("ceilometer-polling-ha", "ceilometer-collector-ha", "compute-ha",
                                       "compute-ha-decider")
# An agent needs the broker's login only if its pipeline publishes there.
PUBLISHING_AGENT = "an agent that publishes to the broker"
CONTROLLER = {COLLECTOR, COMMANDS, DECIDER}
# The first pattern that matches SECTION.OPTION names its readers. Other sections, unknown ones included, stay on the
# controllers.
READERS = [
    (r"default\.(transport_url|rabbit_)|oslo_messaging_", {COLLECTOR, PUBLISHING_AGENT}),
    (r"default\.(sql|database)_connection", CONTROLLER),
    (r"(default|compute|central|agent|plugins|ipmi|self_fencing|publisher\w*)\.", {AGENT, *CONTROLLER}),
    (r"(notification|dispatcher_gnocchi|service_credentials)\.", {COLLECTOR}),
    (r"dashboard\.", {COMMANDS}),
    ("", CONTROLLER)]

# What `compute-ha doctor` advises, and how to do that with the role. The first patterns take precedence.
TERMS = [
    (r"`\[decider\] mode = (\w+)`", r"`ceilometer_ha_mode: \1`"),
    (r"\[decider\] mode\b", "ceilometer_ha_mode"),
    (r"`compute-ha import-devices FILE`", "the list in ceilometer_ha_bmcs"),
    (r"`compute-ha setup ADMIN_FILE`", "the login in ceilometer_ha_admin_file"),
    (r"\[(DEFAULT|compute|central|agent|plugins|collector|database|dashboard|decider|publisher)\] (\w+)",
     r"ceilometer_ha_options.\1.\2")]


def read_by(options: Options, programs: Collection[str], pipeline: str) -> dict[str, dict[str, Any]]:
    """Returns the options that a host with these programs reads, so that no secret goes where it is not needed."""
    readers = set(programs)
    if AGENT in readers and re.search(r"^[^#\n]*\b(notifier|rpc):", pipeline, re.MULTILINE):
        readers.add(PUBLISHING_AGENT)

    def is_read(section: str, name: str) -> bool:
        title = f"{section}.{name}".lower()
        return bool(readers & next(names for pattern, names in READERS if re.match(pattern, title)))

    kept = {section: {name: value for name, value in (values or {}).items() if is_read(section, name)}
            for section, values in options.items()}
    return {section: values for section, values in kept.items() if values}


def mode_of(cluster: str, cluster_modes: str, default: str) -> str:
    """Returns the mode of a cluster. `cluster_modes` is the option's value, a list of CLUSTER:MODE."""
    pairs = (item.rpartition(":") for item in cluster_modes.split(","))
    modes = {name.strip(): mode for name, _, mode in pairs if name}
    return modes.get(cluster, default).strip().lower()


def in_own_terms(advice: str) -> str:
    """Names the role's variables instead of the options and files that the role would overwrite."""
    for pattern, replacement in TERMS:
        advice = re.sub(pattern, replacement, advice)
    return advice


class FilterModule:
    def filters(self) -> dict[str, Any]:
        return {"ceilometer_ha_read_by": read_by, "ceilometer_ha_mode_of": mode_of,
                "ceilometer_ha_in_own_terms": in_own_terms}
