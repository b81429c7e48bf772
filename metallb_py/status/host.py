"""The node's interfaces and return paths in a speaker's /status."""

from collections.abc import Mapping, Sequence

from msgspec import Struct


class InterfaceStatus(Struct, kw_only=True):
    """The settings of an interface that can make it drop traffic. A setting is None if it could not be read."""

    mac: str
    carrier: bool
    rp_filter: int | None
    forwarding: Mapping[str, bool | None] = {}
    """By "ipv4" and "ipv6"."""
    default_routes: Sequence[int] = ()
    """The IP versions whose default route uses it."""
    subnets: Sequence[str]
    routed_elsewhere: Sequence[str]
    """Those of its subnets to which the node routes through another interface."""


class BoundIpStatus(Struct, kw_only=True):
    """A Service's IP that is configured on an interface."""

    service: str
    address: str
    interface: str


class IpRange(Struct, kw_only=True):
    """A range of a pool."""

    first: str
    last: str


class ReturnPathStatus(Struct, kw_only=True):
    """A gateway for replies, and the ranges for which its rules are in effect."""

    interface: str = ""
    gateway: str = ""
    subnets: Sequence[str] = ()
    ranges: Sequence[IpRange] = ()


class GatewayProblem(IpRange, kw_only=True):
    """A range whose replies do not go through the gateway of its L2Advertisement."""

    advertisement: str
    gateway: str
    problem: str


class AsymmetricRange(IpRange, kw_only=True):
    """A range without a gateway, whose replies would leave by another interface than its requests arrive on."""

    advertisement: str
    interface: str
    leaves_by: str


class ReturnPathsStatus(Struct, kw_only=True):
    """The ways that replies take from service VLANs. The default is that of a speaker without any."""

    paths: Sequence[ReturnPathStatus] = ()
    problems: Sequence[GatewayProblem] = ()
    asymmetric: Sequence[AsymmetricRange] = ()
