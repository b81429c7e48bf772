"""The settings of fast failover that say which Services it covers."""

from enum import StrEnum
from typing import Final

from config.rules import OWN_PREFIX

ANNOTATION: Final = f"{OWN_PREFIX}fast-failover"
"""The Service annotation for fast failover: "false" opts out, and "true" includes the Service's stateful Pods."""


class Scope(StrEnum):
    """Which Services fast failover covers: only LoadBalancer Services, or all."""

    LOAD_BALANCER = "LoadBalancer"
    ALL = "All"
