import subprocess
import sys

import pytest

from tests.support.marks import system
from tests.support.programs import ROOT

pytestmark = system

THREE_LABS = """
from concurrent.futures import ThreadPoolExecutor
from lab.network import namespaces

def probe(name):
    for _ in range(50):
        namespaces.create(name)
        namespaces.remove(name)
        for _ in range(20):
            namespaces.remove_directory()

list(ThreadPoolExecutor().map(probe, "abc"))
"""


@pytest.mark.needs("root")
def test_labs_may_start_and_end_together_on_a_host_without_namespaces():
    with_empty_run = ["unshare", "--mount", "sh", "-c", 'mount -n -t tmpfs none /run && exec "$@"', "-"]
    subprocess.run([*with_empty_run, sys.executable, "-c", THREE_LABS], cwd=ROOT, check=True)
