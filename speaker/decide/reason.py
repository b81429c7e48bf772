"""The reasons why a node does or does not announce an IP.

Decisions carry a Reason instead of free text, so that tests, logs, `/status` and `lbctl explain`
agree. Logs and JSON show its value.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Self


class Reason(StrEnum):
    """Why this node does or does not announce an IP.

    Each member is written as its value and its `sentence`, a general clause that can follow
    "because". The decision's `detail` explains the specific case.
    """

    sentence: str

    # The result of a layer 2 election.
    WON_ELECTION = "WON_ELECTION", "this node won the election"
    LOST_ELECTION = "LOST_ELECTION", "another node won the election"
    KEPT_IN_RESTART = "KEPT_IN_RESTART", "the IP stays on a node whose speaker restarts"

    # The Service, its IPs or the configuration prevent an announcement.
    SERVICE_DELETED = "SERVICE_DELETED", "the Service was deleted or is no longer handled by metallb-py"
    NO_ADDRESS = "NO_ADDRESS", "the Service has no external IP yet"
    INVALID_ADDRESS = "INVALID_ADDRESS", "the Service's status contains an invalid IP address"
    ADDRESS_IN_NO_POOL = "ADDRESS_IN_NO_POOL", "no IPAddressPool contains the Service's IPs"
    NO_MATCHING_ADVERTISEMENT = "NO_MATCHING_ADVERTISEMENT", "no L2Advertisement selects this pool, Service and node"
    SHARED_WITH_SERVICE_SELECTOR = (
        "SHARED_WITH_SERVICE_SELECTOR",
        "a Service that allows IP sharing cannot be announced by an L2Advertisement with serviceSelectors",
    )
    SHARERS_DISAGREE = "SHARERS_DISAGREE", "no node is eligible for all Services that share the IP"
    NO_READY_ENDPOINT = "NO_READY_ENDPOINT", "the Service has no ready endpoint"
    NO_LOCAL_ENDPOINT = "NO_LOCAL_ENDPOINT", "externalTrafficPolicy is Local and the node has no ready endpoint"
    ADDRESS_OF_NODE = "ADDRESS_OF_NODE", "the IP is a Node's own address, which no other node may announce"
    ADDRESS_OF_GATEWAY = "ADDRESS_OF_GATEWAY", "the IP is the node's default gateway"
    ASKING_FIRST = "ASKING_FIRST", "IP conflict detection is still running"
    ADDRESS_TAKEN = "ADDRESS_TAKEN", "a host outside the cluster already uses the IP"
    NO_CANDIDATE = "NO_CANDIDATE", "no node is eligible"

    # The state of the node prevents it.
    SPEAKER_DOWN = "SPEAKER_DOWN", "no speaker is running on the node"
    NODE_UNKNOWN = "NODE_UNKNOWN", "the Node does not exist"
    NODE_EXCLUDED = "NODE_EXCLUDED", "the Node has the exclude-from-external-load-balancers label"
    NODE_NETWORK_UNAVAILABLE = "NODE_NETWORK_UNAVAILABLE", "the Node has the NetworkUnavailable condition"
    NODE_UNHEALTHY = "NODE_UNHEALTHY", "the node fails a health check, and a healthier one is available"

    # The node was chosen, but cannot start to announce.
    WAITING_FOR_MEMBERS = "WAITING_FOR_MEMBERS", "this speaker has not joined the memberlist cluster yet"
    WAITING_FOR_KUBE_PROXY = (
        "WAITING_FOR_KUBE_PROXY",
        "kube-proxy on this node does not serve the Service yet, and another node does",
    )
    WAITING_FOR_STEERING = "WAITING_FOR_STEERING", "the traffic steering rules for the IP are still being loaded"
    ISOLATED = "ISOLATED", "this speaker has lost most other speakers and may be in a network partition"
    NO_USABLE_INTERFACE = "NO_USABLE_INTERFACE", "this node has no usable network interface"

    # BGP only.
    BGP_OFFERED = "BGP_OFFERED", "the node advertises the Service to all matching BGP peers"
    BGP_ANNOUNCED = "BGP_ANNOUNCED", "the Service's prefixes are advertised to the peer"
    WAITING_FOR_SUCCESSOR = "WAITING_FOR_SUCCESSOR", "this node keeps its route until another node advertises the Service"
    NO_MATCHING_BGP_ADVERTISEMENT = (
        "NO_MATCHING_BGP_ADVERTISEMENT",
        "no BGPAdvertisement selects this pool, Service and node",
    )
    CONFLICTING_LOCAL_PREF = (
        "CONFLICTING_LOCAL_PREF",
        "the matching BGPAdvertisements conflict in localPref or asPathPrepend",
    )
    PEER_NOT_LISTED = "PEER_NOT_LISTED", "the BGPAdvertisements list other peers"
    PEER_ELSEWHERE = "PEER_ELSEWHERE", "the BGPPeer's nodeSelectors do not match this node"
    PEER_REFUSED = "PEER_REFUSED", "no session with the BGPPeer can be configured on this node"
    PEER_AS_UNKNOWN = "PEER_AS_UNKNOWN", "the peer must be external, but uses the local ASN"
    FAMILY_NOT_CARRIED = "FAMILY_NOT_CARRIED", "the session does not carry routes of this address family"
    NO_NEXT_HOP = "NO_NEXT_HOP", "this node has no IP of this address family to use as the next hop"

    def __new__(cls, value: str, sentence: str = "") -> Self:
        """Create a member from its value and its sentence."""
        member = str.__new__(cls, value)
        member._value_ = value
        member.sentence = sentence
        return member
