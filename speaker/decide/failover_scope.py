"""The settings of fast failover that say which Services it covers."""

from enum import StrEnum
from typing import Final

from config.rules import OWN_PREFIX

ANNOTATION: Final = f"{OWN_PREFIX}fast-failover"
"""The Service annotation for fast failover.

With "false" a Service opts out, and with "true" it includes Pods that have state.
"""


class Scope(StrEnum):
    """Which Services fast failover covers: only LoadBalancer Services, or all."""

    LOAD_BALANCER = "LoadBalancer"
    ALL = "All"
