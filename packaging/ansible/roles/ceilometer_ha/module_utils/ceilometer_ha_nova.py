"""Reads Nova's configuration files as oslo.config does."""
from __future__ import annotations

import configparser
import glob
from pathlib import Path

# Each option, as SECTION.NAME, with its value and the file that sets it last.
Options = dict[str, tuple[str, str]]

TRUE_VALUES = ["true", "yes", "on", "1"]
FALSE_VALUES = ["false", "no", "off", "0"]


class UnknownConfiguration(Exception):
    """Nova's configuration cannot be determined. The text says why, and quotes no line, which can hold a password."""


def nova_files(named: list[str], usual: list[str]) -> list[str]:
    """Returns the files in the order in which they are read. A named one must exist; a directory has `*.conf`."""
    if not named:
        return [path for pattern in usual for path in sorted(glob.glob(pattern))]
    return [file for path in named
            for file in (sorted(glob.glob(f"{glob.escape(path)}/*.conf")) if Path(path).is_dir() else [path])]


def read_file(path: str) -> dict[str, str] | None:
    """Returns the options as SECTION.NAME, or None if the file has no section at all."""
    # [DEFAULT] is an ordinary section, and the names of options are case-sensitive.
    parser = configparser.RawConfigParser(strict=False, default_section="")
    parser.optionxform = str  # type: ignore[assignment,method-assign]
    try:
        parser.read_string(Path(path).read_text(encoding="utf-8-sig", errors="replace"))
    except OSError as error:
        raise UnknownConfiguration(f"failed to read {path}: {error.strerror}") from None
    except configparser.Error as error:
        raise UnknownConfiguration(f"{path} is not a valid INI file ({type(error).__name__})") from None
    if not parser.sections():
        return None
    return {f"{section if section == 'DEFAULT' else section.lower()}.{name}": value
            for section in parser.sections() for name, value in parser[section].items()}


def read_options(named: list[str], usual: list[str]) -> Options:
    files = [(path, found) for path in nova_files(named, usual) if (found := read_file(path)) is not None]
    if not files:
        raise UnknownConfiguration(f"found no configuration in {', '.join(named or usual)}")
    return {name: (value.strip("\"'"), path) for path, found in files for name, value in found.items() if value}


def is_true(options: Options, name: str) -> bool:
    """Reads a boolean whose default is false."""
    value, path = options.get(name, ("false", ""))
    if value.lower() not in TRUE_VALUES + FALSE_VALUES:
        raise UnknownConfiguration(f"{name.partition('.')[2]} in {path} is neither true nor false")
    return value.lower() in TRUE_VALUES


def service_token_obstacles(options: Options, files: list[str]) -> list[str]:
    if is_true(options, "service_user.send_service_user_token"):
        return []
    return [f"Nova sends no service tokens according to {', '.join(files)}, so an instance with a volume could not be "
            "evacuated; set `send_service_user_token = true` and Nova's login under [service_user]"]
