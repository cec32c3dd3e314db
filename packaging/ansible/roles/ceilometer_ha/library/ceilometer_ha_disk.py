#!/usr/bin/python
"""Fails if a database server's disk lacks the room for our tables and our share of its binary log."""
from __future__ import annotations

import math
import re
import shutil
import time
from pathlib import Path

from ansible.module_utils.basic import AnsibleModule  # type: ignore[import-not-found]

GB, DAY = 1e9, 86400
# From "Sizing" in docs/reference/performance.md: 20 GB and 0.5 GB per host in 14 days, and a week of history.
LOG_BYTES_PER_SECOND, LOG_BYTES_PER_HOST_SECOND = 20 * GB / (14 * DAY), 0.5 * GB / (14 * DAY)
TABLE_BYTES_PER_HOST = 0.05 * GB
# From "Binary log" in docs/reference/database.md, if the collectors write every unchanged reading.
UNCHANGED_BYTES_PER_HOST_SECOND = 2 * GB / DAY
# MySQL logs unless that is turned off, under this name and for this long. MariaDB logs only on request, and forever.
MYSQL_INDEX, MYSQL_RETENTION = "binlog.index", 30 * DAY

Options = list[tuple[str, str]]


def parse_options(lines: list[str]) -> Options:
    pairs = (line.partition("#")[0].partition("=") for line in lines)
    return [(name.strip().strip("-").replace("-", "_"), value.strip().strip("\"'")) for name, _, value in pairs]


def read_options(module: AnsibleModule) -> Options:
    """Returns the server's options in their order, since the last one wins."""
    if module.params["config"]:
        text = Path(module.params["config"]).read_text(errors="replace")
        sections = re.findall(r"(?ms)^\[(?:mysqld|server|mariadbd?|galera)\](.*?)(?=^\[|\Z)", text)
        return parse_options("".join(sections).splitlines())
    code, output, errors = module.run_command(["my_print_defaults", "mysqld", "server", "mariadb", "mariadbd"],
                                              handle_exceptions=False)
    if code != 0:
        raise OSError(errors)
    return parse_options(output.splitlines())


def size_of(text: str) -> float:
    power = " KMGT".find(text[-1:].upper())
    return float(text[:-1]) * float(1024 ** power) if power > 0 else float(text)


def log_settings(options: Options, is_mysql: bool) -> tuple[bool, float, float]:
    """Returns whether the server keeps a binary log, its retention in seconds, and its size limit in bytes."""
    is_on, retention, limit = is_mysql, MYSQL_RETENTION if is_mysql else 0.0, 0.0
    for name, value in options:
        if name in ("log_bin", "skip_log_bin", "disable_log_bin"):
            is_on = name == "log_bin"
        elif name in ("expire_logs_days", "binlog_expire_logs_seconds"):
            retention = float(value) * (DAY if name.endswith("days") else 1)
        elif name in ("max_binlog_total_size", "binlog_space_limit"):
            limit = size_of(value)
    return is_on, retention or math.inf, limit or math.inf


def bytes_in(directory: Path, pattern: str) -> int:
    total = 0
    for path in directory.glob(pattern):
        try:
            total += path.stat().st_size
        except FileNotFoundError:
            pass  # The server has just deleted it.
    return total


def shortage(options: Options, data: Path, logs: Path, database: str, hosts: int, writes_unchanged: bool) -> str | None:
    """Compares what we have yet to write with the free space, and describes a lack."""
    is_on, retention, limit = log_settings(options, (data / MYSQL_INDEX).exists())
    if not is_on:
        return None
    rate = LOG_BYTES_PER_SECOND + hosts * (
        UNCHANGED_BYTES_PER_HOST_SECOND if writes_unchanged else LOG_BYTES_PER_HOST_SECOND)
    logged = bytes_in(logs, "*.[0-9][0-9][0-9][0-9][0-9][0-9]*")
    # The log also holds OpenStack's writes. Ours began when our oldest file was made.
    times = [path.stat().st_mtime for path in (data / database).glob("*") if not path.name.startswith("#")]
    ours = min(logged, rate * (time.time() - min(times))) if times else 0
    needed = max(0, min(rate * retention - ours, limit - logged))
    if needed == math.inf:
        return "the binary log has neither an expiry nor a size limit, so it would fill the disk"
    logs, data_disk = (next(path for path in (start, *start.parents) if path.exists()) for start in (logs, data))
    if logs.stat().st_dev == data_disk.stat().st_dev:
        needed += max(0, hosts * TABLE_BYTES_PER_HOST - bytes_in(data / database, "*"))
    free = shutil.disk_usage(logs).free
    if needed <= free:
        return None
    return (f"the binary log and the tables of {hosts} hosts would take another {needed / GB:.1f} GB, but {logs} has "
            f"{free / GB:.1f} GB free")


def main() -> None:
    module = AnsibleModule({"hosts": {"type": "int", "required": True},
                            "database": {"required": True},
                            "writes_unchanged": {"type": "bool", "required": True},
                            # For a server in a container: its configuration, and the host's path of its data.
                            "config": {"type": "path"}, "data": {"type": "path"}},
                           required_together=[("config", "data")], supports_check_mode=True)
    try:
        options = read_options(module)
    except OSError as error:
        module.exit_json(changed=False, warnings=[f"failed to read the database server's options: {error}"])
    data = Path(module.params["data"] or dict(options).get("datadir", "/var/lib/mysql"))
    logs = data if module.params["data"] else (data / (dict(options).get("log_bin") or MYSQL_INDEX)).parent
    problem = shortage(options, data, logs, module.params["database"], module.params["hosts"],
                       module.params["writes_unchanged"])
    if problem:
        module.fail_json(msg=f"{problem}; shorten binlog_expire_logs_seconds as docs/reference/database.md describes, "
                             "enlarge the disk, or use a database server of your own")
    module.exit_json(changed=False)


if __name__ == "__main__":
    main()
