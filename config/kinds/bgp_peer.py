"""BGPPeer: the routers that speakers open BGP sessions to. Two versions: v1beta2 is stored, v1beta1 is still served.

The structs are the single source of the CRD (config.crd), of decoding (config.check) and of the reference page.
config.convert turns objects of one version into the other.
"""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from config.kinds.meta import Labels, LabelSelector, ObjectMeta

ASN_MAX = 4294967295
PORT_MAX = 16384
DEFAULT_PORT = 179
INT64 = {"format": "int64"}
CONNECT_TIME_RULES = {
    "x-kubernetes-validations": [
        {
            "rule": "duration(self).getSeconds() >= 1 && duration(self).getSeconds() <= 65535",
            "message": "connect time should be between 1 seconds to 65535",
        },
        {
            "rule": "duration(self).getMilliseconds() % 1000 == 0",
            "message": "connect time should contain a whole number of seconds",
        },
    ]
}
GRACEFUL_RESTART_RULES = {
    "x-kubernetes-validations": [
        {"rule": "self == oldSelf", "message": "EnableGracefulRestart cannot be changed after creation"}
    ]
}


ShownAsn = Annotated[int, Meta(ge=1, le=ASN_MAX, extra_json_schema=INT64)]
LegacyPort = Annotated[int, Meta(ge=0, le=PORT_MAX)]


class SecretReference(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """A reference to a Secret, which must exist once the peer is used."""

    name: Annotated[str, Meta(description="Name of the Secret.")] = ""
    namespace: Annotated[str, Meta(description="Ignored: the Secret must be in the peer's namespace.")] = ""


class BGPPeerSpec(msgspec.Struct, frozen=True, kw_only=True, rename="camel", omit_defaults=True, forbid_unknown_fields=True):
    """The BGP session parameters."""

    my_asn: Annotated[int, Meta(ge=0, le=ASN_MAX, description="Local AS number.", extra_json_schema=INT64)] = msgspec.field(
        name="myASN"
    )
    peer_asn: Annotated[
        int,
        Meta(
            ge=0,
            le=ASN_MAX,
            description="Peer AS number. Set either peerASN or dynamicASN.",
            extra_json_schema=INT64,
        ),
    ] = msgspec.field(default=0, name="peerASN")
    dynamic_asn: Annotated[
        Literal["internal", "external"] | None,
        Meta(description="Accept the peer's ASN if it equals the local one (internal) or differs (external)."),
    ] = msgspec.field(default=None, name="dynamicASN")
    peer_address: Annotated[str, Meta(description="Peer IP address. Set either peerAddress or interface.")] = ""
    interface: Annotated[str, Meta(description="Interface for unnumbered peering.")] = ""
    source_address: Annotated[str, Meta(description="Source IP of the session. Default: chosen by the kernel.")] = ""
    peer_port: Annotated[int, Meta(ge=1, le=PORT_MAX, description="Peer TCP port.")] = DEFAULT_PORT
    hold_time: Annotated[
        str | None,
        Meta(description="BGP hold time, at least 3s. Default, also for 0s: three times keepaliveTime if set, otherwise 90s."),
    ] = None
    keepalive_time: Annotated[
        str | None,
        Meta(description="BGP keepalive interval, at most holdTime. Default: a third of holdTime."),
    ] = None
    connect_time: Annotated[
        str | None,
        Meta(
            description="Interval between connection attempts, such as 10s.",
            extra_json_schema=CONNECT_TIME_RULES,
        ),
    ] = None
    router_id: Annotated[str, Meta(description="Local router ID, an IPv4 address. Default: derived from the node's IP.")] = (
        msgspec.field(default="", name="routerID")
    )
    node_selectors: Annotated[
        tuple[LabelSelector, ...],
        Meta(description="Peer from nodes matching any selector. Default: all."),
    ] = ()
    password: Annotated[str, Meta(description="TCP MD5 password. Prefer passwordSecret.")] = ""
    password_secret: Annotated[
        SecretReference | None,
        Meta(description="Secret of type kubernetes.io/basic-auth with the key `password`. Cannot be combined with password."),
    ] = None
    bfd_profile: Annotated[str, Meta(description="BFDProfile for the session. Default: no BFD.")] = ""
    enable_graceful_restart: Annotated[
        bool | None,
        Meta(
            description="The peer keeps routes while the speaker restarts (RFC 4724).",
            extra_json_schema=GRACEFUL_RESTART_RULES,
        ),
    ] = None
    ebgp_multi_hop: Annotated[bool | None, Meta(description="The eBGP peer is more than one hop away.")] = msgspec.field(
        default=None, name="ebgpMultiHop"
    )
    vrf: Annotated[str, Meta(description="VRF of the session.")] = ""
    dual_stack_address_family: Annotated[bool, Meta(description="Advertise IPv4 and IPv6 over this session.")] = False
    disable_mp: Annotated[bool, Meta(description="Deprecated and ignored: a session carries only its own IP family.")] = (
        msgspec.field(default=False, name="disableMP")
    )
    local_asn: Annotated[
        ShownAsn | None,
        Meta(description="ASN presented to this peer instead of myASN (local-as no-prepend replace-as)."),
    ] = msgspec.field(default=None, name="localASN")


class BGPPeerStatus(msgspec.Struct, frozen=True, kw_only=True):
    """Always empty."""


class BGPPeer(msgspec.Struct, frozen=True, kw_only=True, rename="camel", omit_defaults=True):
    """A BGP router that speakers peer with."""

    api_version: str = "metallb.io/v1beta2"
    kind: str = "BGPPeer"
    metadata: ObjectMeta = ObjectMeta()
    spec: BGPPeerSpec
    status: BGPPeerStatus | None = None


class LegacyRequirement(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """A requirement on one label."""

    key: Annotated[str, Meta(description="Label key.")]
    operator: Annotated[str, Meta(description="In, NotIn, Exists or DoesNotExist.")]
    values: Annotated[tuple[str, ...], Meta(min_length=1, description="The values for In and NotIn.")]


class LegacyNodeSelector(
    msgspec.Struct, frozen=True, kw_only=True, rename="camel", omit_defaults=True, forbid_unknown_fields=True
):
    """A label query; an empty selector matches every node."""

    match_labels: Annotated[Labels, Meta(description="Required labels and their values.")] = {}
    match_expressions: Annotated[tuple[LegacyRequirement, ...], Meta(description="Requirements that must all match.")] = ()


class BGPPeerV1Beta1Spec(
    msgspec.Struct, frozen=True, kw_only=True, rename="camel", omit_defaults=True, forbid_unknown_fields=True
):
    """The BGP session parameters (deprecated version)."""

    my_asn: Annotated[int, Meta(ge=0, le=ASN_MAX, description="Local AS number.", extra_json_schema=INT64)] = msgspec.field(
        name="myASN"
    )
    peer_asn: Annotated[int, Meta(ge=0, le=ASN_MAX, description="Peer AS number.", extra_json_schema=INT64)] = msgspec.field(
        name="peerASN"
    )
    peer_address: Annotated[str, Meta(description="Peer IP address.")]
    source_address: Annotated[str, Meta(description="Source IP of the session. Default: chosen by the kernel.")] = ""
    peer_port: Annotated[LegacyPort | None, Meta(description="Peer TCP port. Unset or 0 means 179.")] = None
    hold_time: Annotated[str | None, Meta(description="BGP hold time. Default: as in v1beta2.")] = None
    keepalive_time: Annotated[str | None, Meta(description="BGP keepalive interval. Default: as in v1beta2.")] = None
    router_id: Annotated[str, Meta(description="Local router ID, an IPv4 address. Default: derived from the node's IP.")] = (
        msgspec.field(default="", name="routerID")
    )
    node_selectors: Annotated[
        tuple[LegacyNodeSelector, ...],
        Meta(description="Peer from nodes matching any selector. Default: all."),
    ] = ()
    password: Annotated[str, Meta(description="TCP MD5 password.")] = ""
    bfd_profile: Annotated[str, Meta(description="BFDProfile for the session. Default: no BFD.")] = ""
    ebgp_multi_hop: Annotated[bool | None, Meta(description="The eBGP peer is more than one hop away.")] = msgspec.field(
        default=None, name="ebgpMultiHop"
    )


class BGPPeerV1Beta1(msgspec.Struct, frozen=True, kw_only=True, rename="camel", omit_defaults=True):
    """A BGP router that speakers peer with (deprecated version)."""

    api_version: str = "metallb.io/v1beta1"
    kind: str = "BGPPeer"
    metadata: ObjectMeta = ObjectMeta()
    spec: BGPPeerV1Beta1Spec
    status: BGPPeerStatus | None = None
