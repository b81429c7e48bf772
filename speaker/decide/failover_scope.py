"""The setting of fast failover that says which Services it covers."""

from enum import StrEnum


class Scope(StrEnum):
    """The Services whose endpoints are marked."""

    LOAD_BALANCER = "LoadBalancer"
    ALL = "All"
