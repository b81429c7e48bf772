"""The reasons of all Events that the controller and speakers emit; the source of the reference page.

Users and tools filter Events by reason, so a reason never changes its meaning. Lowercase reasons are MetalLB's.
tests/repository/test_reference.py fails if the source uses a reason that is missing here.
"""

from __future__ import annotations

from typing import Final

import msgspec


class EventReason(msgspec.Struct, frozen=True):
    """An Event reason, the kind it is emitted on, and when."""

    name: str
    on: str
    when: str


EVENT_REASONS: Final = (
    EventReason("IPAllocated", "Service", "An IP was assigned."),
    EventReason("ClearAssignment", "Service", "The IP is no longer in a pool or allowed; another is assigned."),
    EventReason("AllocationFailed", "Service", "No IP can be assigned. Lists each pool's reason."),
    EventReason("AdditionalAssignFailed", "Service", "No IP of the second family is available."),
    EventReason("LoadBalancerFailed", "Service", "The IP request is malformed."),
    EventReason("DecisionFailed", "Service", "Internal error; the Service is unchanged."),
    EventReason("not enough clusterips", "Service", "Dual-stack is required, but there is one cluster IP."),
    EventReason("noclusterIPsIPFamily", "Service", "The IP family cannot be derived from the cluster IPs."),
    EventReason("nolbIPsIPFamily", "Service", "IPs of unknown family in the status were replaced."),
    EventReason(
        "AwaitsPool", "Service", "The IP's pool is missing while pools are still being created; the Service keeps the IP."
    ),
    EventReason("AddressOfNode", "Service", "The IP belongs to a Node; the Service keeps it."),
    EventReason(
        "AddressOfGateway",
        "Service",
        "The IP is a node's default gateway, so that node does not announce it. It was requested, or other nodes differ.",
    ),
    EventReason("AddressOfApiServer", "Service", "The IP is the API server's, so no Service may have it."),
    EventReason("NetworkAddress", "Service", "The IP is a network address and may be unreachable."),
    EventReason("BroadcastAddress", "Service", "The IP is a broadcast address and may be unreachable."),
    EventReason(
        "AddressTaken",
        "Service",
        "A foreign host uses the IP, so it is not announced. Includes the MAC address.",
    ),
    EventReason(
        "StatusWriteFailed", "Service", "The API server keeps rejecting the controller's status update. Quotes the error."
    ),
    EventReason("StatusOverwritten", "Service", "Another client overwrote the IP, which was restored. Names the client."),
    EventReason("HandedOver", "Service", "The IP was transferred to another Service."),
    EventReason("TookOver", "Service", "The IP was transferred from another Service."),
    EventReason("HandoverRefused", "Service", "The requested IP transfer was rejected."),
    EventReason(
        "UnknownAnnotation", "Service", "An annotation has a known prefix but an unknown name, or is a misspelled request."
    ),
    EventReason("deprecatedAnnotation", "Service", "An annotation uses its deprecated name, which still works."),
    EventReason("KeepAddressInvalid", "Service", "keep-address-for is malformed."),
    EventReason("nodeAssigned", "Service", "A node started announcing the IP."),
    EventReason("notAnnounced", "Service", "The IP has not been announced for 5 seconds. Includes the cause."),
    EventReason("announceFailed", "Service", "The elected node has no usable interface, or the IP is its default gateway."),
    EventReason("addressConflict", "Service", "Another host, or an interface of a node, has the IP too. Names it."),
    EventReason("communityRefused", "Service", "The advertisement does not allow a requested BGP community."),
    EventReason("ConfigurationInvalid", "configuration", "The resource is invalid; its last valid version stays in effect."),
    EventReason("ConfigurationQuestionable", "configuration", "The resource is in effect, but probably misconfigured."),
    EventReason("SessionUp", "BGPPeer", "A node's BGP session is established."),
    EventReason("SessionDown", "BGPPeer", "A node's BGP session was lost. Includes the router's reason."),
    EventReason(
        "SessionNotEstablished",
        "BGPPeer",
        "Down for 30 seconds. Repeats every five minutes, with the likely cause.",
    ),
    EventReason("PeerNotServed", "BGPPeer", "A node cannot peer with this router. Includes the cause."),
    EventReason("PeerDiffers", "BGPPeer", "A node's session deviates from the spec. Includes the difference."),
    EventReason("AddressesNotAssigned", "Gateway", "Its Service does not get the IPs in spec.addresses. Includes the cause."),
    EventReason("GossipKeyDiffers", "Node", "The speaker has a different memberlist key and cannot join."),
    EventReason(
        "MemberlistUnreachable",
        "Node",
        "For a minute, the speaker has not reached half or more of the ready speakers. Names the port to open.",
    ),
    EventReason("StrictARPOff", "Node", "The kernel answers ARP for all Service IPs."),
    EventReason(
        "PodsMarkedNotReady", "Node", "A majority of speakers found the node dead; fast failover marked its Pods not ready."
    ),
    EventReason("FastFailoverSkipped", "Node", "Fast failover left Pods of the dead node ready. Includes the cause."),
    EventReason("FastFailoverFailed", "Node", "Fast failover could not mark a Pod of the dead node, and retries."),
    EventReason("ConnectionsRedirected", "Node", "An ingress controller's connections to its Pods go to other Pods."),
    EventReason("EndpointsAvoided", "Node", "Traffic steering sends new connections to other nodes' endpoints."),
    EventReason("EndpointsNotAvoided", "Service", "It has too many ports and endpoints to be steered around a failed node."),
    EventReason("ConnectionsForwarded", "Node", "An IP has moved, and its open connections still pass through this node."),
    EventReason("SharedIPSplit", "Service", "Two nodes answer for an IP that is not the first of all Services that share it."),
    EventReason("DirectServerReturnUnavailable", "Service", "Its annotation has no effect. Includes the cause."),
    EventReason("NoReturnRoute", "Service", "A node takes no share of it, because it cannot reply to clients behind a router."),
    EventReason("ReturnPathUnavailable", "L2Advertisement", "A node does not reply through its gateway. Includes the cause."),
    EventReason("TrafficSteeringUnavailable", "Node", "Traffic steering does not work on this node. Includes the cause."),
    EventReason(
        "ExternalIPConflict",
        "Service",
        "Another Service lists its IP in spec.externalIPs with the same port, and may take its traffic.",
    ),
    EventReason(
        "BFDSessionDown",
        "BGPPeer",
        "BFD down for 30 seconds. Repeats every five minutes, with the likely cause.",
    ),
    EventReason(
        "NodeImpaired",
        "Node",
        "Its link flaps or loses packets, or its speaker is short of CPU. The note has the remedy.",
    ),
    EventReason("NodeUnhealthy", "Node", "A health check failed; the node ranks last for the affected IPs."),
    EventReason("NodeHealthy", "Node", "All health checks pass again."),
)
