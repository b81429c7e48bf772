"""How long a test waits for a read, a process or an event. Conditions are awaited with lab/waiting.py.

Far longer than anything takes, even where other programs keep all processors busy: only what never happens makes a test fail.
How long things take is measured in bench/.
"""

import time
from typing import Final

PATIENCE_S: Final = 60.0


def rest_s(began: float) -> float:
    """How long to wait after a look that began then (time.monotonic) and found nothing.

    The longer a look takes, as on a busy machine, the longer the pause, so that looking does not hold up what is looked for.
    """
    return max(0.02, 3 * (time.monotonic() - began))
