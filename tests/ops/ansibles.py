"""Finds all installed versions of Ansible, for the tests in all directories here."""

import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path


def folders():
    """The directories in PATH with an ansible-playbook, each program once."""
    found = {}
    for folder in os.environ["PATH"].split(":"):
        program = Path(folder, "ansible-playbook")
        if program.exists():
            found.setdefault(program.resolve(), folder)
    return list(found.values())


def side_by_side(call, subjects):
    """Runs `call` for all subjects at the same time. Fails if one fails."""
    with ThreadPoolExecutor() as pool:
        return list(pool.map(call, subjects))
