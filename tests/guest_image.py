"""`python -m tests.guest_image` downloads the guest's kernel in advance."""

import sys

from lab.supervision.lifecycle import PrerequisiteError
from tests.support.guest_image import unpacked
from tests.support.needs import lacking

if __name__ == "__main__" and not lacking("root"):
    try:
        unpacked()
    except PrerequisiteError as problem:  # The tests that need it skip or fail.
        sys.stderr.write(f"set-up: {problem}\n")
