"""`python -m tests.simulation.addresses`: long runs of the controller's simulator."""

import sys

from tests.simulation.controller.addresses import main

if __name__ == "__main__":
    sys.exit(main())
