"""`python -m tests.simulation`: long runs of the memberlist simulator."""

import sys

from tests.simulation.memberlist.command import main

if __name__ == "__main__":
    sys.exit(main())
