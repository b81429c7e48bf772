"""Diagnostic codes, shown by `lbctl explain LB012` and in docs/reference/codes.md.

Every lbctl finding has one. `reasons` are the daemons' names for the same problem in /status and in conditions
(controller/decide/reason.py, speaker/decide/reason.py). Numbers are never reused.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Flag, auto
from typing import Final

import msgspec


class Symptom(Flag):
    """What a fault looks like. lbctl offers a finding as the cause of the symptoms that its code explains."""

    NONE = 0
    UNRESOLVED = auto()
    """Nobody answers ARP or NDP."""
    WRONG_HOST = auto()
    """A host other than the announcing node answers ARP or NDP."""
    NO_ROUTE = auto()
    """A router reports the IP as unreachable."""
    UNDELIVERED = auto()
    """Connections time out, because they reach no node."""
    REFUSED = auto()
    TIMEOUT = auto()
    """Connections time out, although they may reach a node."""
    OFF_SUBNET_TIMEOUT = auto()
    """The connections of a client that shares no subnet with the node's interface time out."""
    ROUTED_TIMEOUT = auto()
    """The connections of a client behind a router time out."""
    SPEAKER_MISSING = auto()
    """A speaker takes no part in the others' elections."""
    UNANNOUNCED = UNRESOLVED | NO_ROUTE | UNDELIVERED
    """The symptoms that a reply of the announcing node to ARP or NDP rules out."""
    NO_CONNECTION = UNANNOUNCED | TIMEOUT
    """The symptoms that accepted connections rule out for every client."""


class Code(msgspec.Struct, frozen=True):
    """One kind of finding. `remedy` also appears in Events and conditions, so it must make sense without `cause`."""

    number: str
    title: str
    cause: str
    remedy: str
    explains: Symptom
    reasons: tuple[str, ...] = ()
    leads_to: tuple[str, ...] = ()
    """For a fault of the installation, the codes that a Service may get because of it."""


_ALL: Final = (
    Code(
        "LB001",
        "No IP address pool",
        "No IPAddressPool exists.",
        "Create an IPAddressPool in the controller's namespace, and an L2Advertisement or BGPAdvertisement for it.",
        Symptom.NONE,
        ("NO_POOLS",),
    ),
    Code(
        "LB002",
        "Pool exhausted",
        "No pool that the Service may use has a free IP.",
        "Extend a pool that the Service may use, or delete unneeded Services. `lbctl pools` shows usage.",
        Symptom.NONE,
        ("POOL_EXHAUSTED",),
    ),
    Code(
        "LB003",
        "Requested pool not found",
        "metallb.io/address-pool names a missing IPAddressPool.",
        "Use a name from `lbctl pools`, or remove metallb.io/address-pool.",
        Symptom.NONE,
        ("UNKNOWN_POOL",),
    ),
    Code(
        "LB004",
        "Pool restricted to other Services",
        "The pool's spec.serviceAllocation excludes this Service, or the IP is reserved for others.",
        "Request another pool or IP, or change the pool's serviceAllocation or lb.metallb-py.io/reserved-for.",
        Symptom.NONE,
        ("POOL_NOT_FOR_SERVICE",),
    ),
    Code(
        "LB005",
        "Requested IP is in no pool",
        "No eligible pool contains the IP that the Service or its Gateway requests.",
        "Request IPs from one pool, or add them to it. If metallb.io/address-pool is set, it must name that pool.",
        Symptom.NONE,
        ("NOT_IN_A_POOL", "POOL_MISMATCH"),
    ),
    Code(
        "LB006",
        "Requested IP is in use",
        "Another Service has the IP. Sharing requires the same metallb.io/allow-shared-ip key and different ports.",
        "Request another IP, or share it: use the same metallb.io/allow-shared-ip and externalTrafficPolicy, different ports, "
        "and with Local the same selector or lb.metallb-py.io/allow-different-pods.",
        Symptom.NONE,
        ("ADDRESS_IN_USE",),
    ),
    Code(
        "LB007",
        "IP retained for a deleted Service",
        "A deleted Service in another namespace had the annotation lb.metallb-py.io/keep-address-for, "
        "or belonged to a Gateway.",
        "Wait for the retention to expire, or request another IP.",
        Symptom.NONE,
        ("ADDRESS_KEPT",),
    ),
    Code(
        "LB008",
        "IP belongs to a node",
        "Announcing a node's own IP from elsewhere would make that node unreachable.",
        "Remove node IPs from the pools, and give the Service another IP.",
        Symptom.UNANNOUNCED,
        ("ADDRESS_OF_NODE",),
    ),
    Code(
        "LB009",
        "IP unreachable over layer 2",
        "It is a network or broadcast address. "
        "Or it is outside all node subnets, and no host has asked the announcing node for it by ARP or NDP yet.",
        "Request another IP, or advertise the pool only over BGP. If it is outside the nodes' subnets on purpose, "
        "route it to their link and connect from a client: the warning ends when the router asks for it.",
        Symptom.UNANNOUNCED,
        ("NETWORK_ADDRESS", "BROADCAST_ADDRESS", "OUTSIDE_NETWORKS"),
    ),
    Code(
        "LB010",
        "Wrong IP family",
        "The requested IP and the Service's cluster IPs are of different families.",
        "Request an IP of the Service's family, or set spec.ipFamilies and spec.ipFamilyPolicy.",
        Symptom.NONE,
        ("WRONG_FAMILY", "UNKNOWN_FAMILY"),
    ),
    Code(
        "LB011",
        "Invalid pool",
        "Services keep their IPs from this IPAddressPool, but those that need one from it wait.",
        "Correct the errors shown by `kubectl describe ipaddresspool.metallb.io` or `lbctl status`.",
        Symptom.UNANNOUNCED,
        ("POOL_BROKEN", "HOLDS_FROM_BROKEN_POOL"),
    ),
    Code(
        "LB012",
        "No ready endpoints",
        "No Pod behind the Service is ready, so its IP is not announced.",
        "Check that the Service's selector matches Pods, and why they are not ready.",
        Symptom.NO_CONNECTION | Symptom.REFUSED,
        ("NO_READY_ENDPOINT",),
    ),
    Code(
        "LB013",
        "Namespace quota reached",
        "The Namespace has reached its lb.metallb-py.io/max-addresses limit.",
        "Delete a Service, share an IP, or raise the limit.",
        Symptom.NONE,
        ("NAMESPACE_QUOTA",),
    ),
    Code(
        "LB014",
        "No pool for automatic assignment",
        "Every pool has autoAssign: false, is for other Services, or lacks an IP family. "
        "RequireDualStack needs both families in one pool. "
        "A Service from a restricted pool does not move to an open one.",
        "Set metallb.io/address-pool, change a pool's autoAssign or serviceAllocation, add the missing family, "
        "or use PreferDualStack.",
        Symptom.NONE,
        ("NO_SUITABLE_POOL",),
    ),
    Code(
        "LB015",
        "Invalid request",
        "An annotation or field of the Service is malformed or misspelled.",
        "Correct what the message names.",
        Symptom.NONE,
        ("BAD_REQUEST",),
    ),
    Code(
        "LB016",
        "Service has no cluster IP",
        "The Service needs a cluster IP of each requested family.",
        "Remove clusterIP: None, or recreate the Service with the required families.",
        Symptom.NONE,
        ("NO_CLUSTER_IP", "NOT_ENOUGH_CLUSTER_IPS"),
    ),
    Code(
        "LB017",
        "Different load balancer class",
        "This installation does not serve the Service's spec.loadBalancerClass.",
        "Recreate the Service without a class, or with the --lb-class of the controller and speakers.",
        Symptom.UNANNOUNCED,
        ("OTHER_CLASS",),
    ),
    Code(
        "LB018",
        "Not a LoadBalancer Service",
        "Other Service types get no external IP.",
        "To expose it directly, set spec.type: LoadBalancer. The backend of an Ingress or Gateway needs no external IP.",
        Symptom.UNANNOUNCED,
        ("NOT_LOAD_BALANCER",),
    ),
    Code(
        "LB019",
        "Internal error",
        "metallb-py failed to process this object and left it unchanged.",
        "Report a bug with the logged traceback and the `lbctl report` support bundle.",
        Symptom.UNANNOUNCED,
        ("FAILED",),
    ),
    Code(
        "LB020",
        "IP conflict with a foreign host",
        "A speaker saw a host outside the cluster use the IP. The Service's Event has its MAC address.",
        "Remove the IP from the pool or from the foreign host. If it is the API server's IP, remove it only from the pool.",
        Symptom.UNANNOUNCED | Symptom.WRONG_HOST,
        ("ADDRESS_TAKEN",),
    ),
    Code(
        "LB021",
        "Another Service lists the IP in spec.externalIPs",
        "kube-proxy may send traffic for that IP and port to either Service.",
        "Remove the IP from the other Service's spec.externalIPs, or its Gateway's spec.addresses.",
        Symptom.REFUSED | Symptom.TIMEOUT,
        ("EXTERNAL_IP_CONFLICT",),
    ),
    Code(
        "LB022",
        "IP conflict with the default gateway",
        "The IP is a node's default gateway. "
        "Answering ARP or NDP for it would cut the network off from its router, so that node does not.",
        "Request another IP for the Service, and remove the gateway from the pool.",
        Symptom.UNANNOUNCED | Symptom.WRONG_HOST,
        ("ADDRESS_OF_GATEWAY",),
    ),
    Code(
        "LB023",
        "Waiting for the Service's pool",
        "The pool that the IP came from is missing, and pools are still being created, as in a restore. "
        "The IP is kept but not announced. A Service without an IP also waits for 5 s after some edits, in case more follow.",
        "Create the pool, or request another one with metallb.io/address-pool. "
        "Otherwise the Service gets a new IP 10 minutes after the last pool was created.",
        Symptom.UNANNOUNCED,
        ("AWAITS_POOL", "AWAITS_EDITS"),
    ),
    Code(
        "LB024",
        "The API server rejects a write",
        "The controller or a speaker cannot store its result. A Service stays pending until its status can be written.",
        "If the error names a permission, apply the RBAC rules of the installed version again. "
        "If it names an admission webhook or policy, let that admit the write.",
        Symptom.NONE,
        ("WRITE_FAILED",),
    ),
    Code(
        "LB025",
        "Deleted Service waits for a finalizer",
        "A deleted Service loses its IPs at once. Its object stays, and blocks its name, until every finalizer is removed.",
        "If the program that added a finalizer no longer runs, remove that from the Service's metadata.finalizers.",
        Symptom.UNANNOUNCED,
        ("DELETED",),
    ),
    Code(
        "LB030",
        "No matching advertisement",
        "No L2Advertisement or BGPAdvertisement selects the pool, the Service and a node.",
        "Create an advertisement in the pool's namespace, or correct its ipAddressPools, ipAddressPoolSelectors, "
        "serviceSelectors and nodeSelectors.",
        Symptom.UNANNOUNCED,
        ("NO_MATCHING_ADVERTISEMENT", "NO_MATCHING_BGP_ADVERTISEMENT"),
    ),
    Code(
        "LB031",
        "No ready local endpoint",
        "externalTrafficPolicy is Local, and no eligible node has a ready endpoint.",
        "Run Pods on nodes that have a speaker, are not excluded and match the nodeSelectors, "
        "or set externalTrafficPolicy: Cluster.",
        Symptom.NO_CONNECTION,
        ("NO_LOCAL_ENDPOINT",),
    ),
    Code(
        "LB032",
        "No eligible node",
        "Every node is ruled out; the message lists why.",
        "Resolve the cause on at least one node.",
        Symptom.UNANNOUNCED,
        ("NO_CANDIDATE",),
    ),
    Code(
        "LB033",
        "No speaker on the node",
        "A node announces only while its speaker runs and has joined memberlist.",
        "Check `kubectl get pods -n metallb-system -o wide` and `lbctl members`.",
        Symptom.UNANNOUNCED,
        ("SPEAKER_DOWN",),
    ),
    Code(
        "LB034",
        "Node excluded from load balancing",
        "It has the label node.kubernetes.io/exclude-from-external-load-balancers, which some installers set on control "
        "plane nodes.",
        "Remove the exclusion label, run `lbctl maintenance stop NODE`, or start speakers with --ignore-exclude-lb.",
        Symptom.UNANNOUNCED,
        ("NODE_EXCLUDED",),
    ),
    Code(
        "LB035",
        "Node unavailable",
        "The Node does not exist, or its NetworkUnavailable condition is true.",
        "Check `kubectl describe node`; the CNI must clear the condition.",
        Symptom.UNANNOUNCED,
        ("NODE_UNKNOWN", "NODE_NETWORK_UNAVAILABLE"),
    ),
    Code(
        "LB036",
        "Speaker is joining memberlist",
        "A starting speaker announces nothing until it has joined.",
        "If this lasts beyond a few seconds, `lbctl members` names the cause.",
        Symptom.UNANNOUNCED,
        ("WAITING_FOR_MEMBERS",),
    ),
    Code(
        "LB037",
        "Possible network partition",
        "A speaker lost most members at once. It keeps its IPs but takes none over.",
        "`lbctl members` shows which speakers are missing, and why.",
        Symptom.UNANNOUNCED,
        ("ISOLATED",),
    ),
    Code(
        "LB038",
        "No usable interface",
        "Every interface of the elected node is down, excluded or not listed in the L2Advertisement.",
        "Correct the L2Advertisement's spec.interfaces, or repair the interface.",
        Symptom.UNANNOUNCED,
        ("NO_USABLE_INTERFACE",),
    ),
    Code(
        "LB039",
        "No common node for a shared IP",
        "No single node is eligible for all Services that share the IP.",
        "With externalTrafficPolicy: Local, run their Pods on the same nodes: use DaemonSets, or a preferred podAffinity. "
        "A required one keeps Pods Pending after a drain. Use no serviceSelectors for these Services.",
        Symptom.UNANNOUNCED,
        ("SHARERS_DISAGREE", "SHARED_WITH_SERVICE_SELECTOR"),
    ),
    Code(
        "LB040",
        "Assigned IP is in no pool",
        "The Service's status holds an invalid IP, or one outside all pools.",
        "Add the IP back to a pool, or make sure a controller is running to assign another.",
        Symptom.UNANNOUNCED,
        ("ADDRESS_IN_NO_POOL", "INVALID_ADDRESS", "NO_ADDRESS", "SERVICE_DELETED"),
    ),
    Code(
        "LB041",
        "Two nodes announce the IP",
        "Speakers disagree: briefly after a change, or in a split brain.",
        "If it persists, `lbctl members` shows why the speakers do not hear each other.",
        Symptom.WRONG_HOST,
    ),
    Code(
        "LB042",
        "BGP session down",
        "The session is not established, so no routes are advertised to this peer.",
        "Configure every node as a neighbor on the router, compare address, sourceAddress, ASNs, "
        "password, ebgpMultiHop and TTL security with the BGPPeer, and allow TCP port 179.",
        Symptom.UNRESOLVED | Symptom.NO_ROUTE | Symptom.ROUTED_TIMEOUT,
        ("SESSION_DOWN",),
    ),
    Code(
        "LB043",
        "Service not advertised to a peer",
        "The advertisement or the peer's nodeSelectors exclude the peer, or its session cannot carry the routes. A session "
        "carries the other IP family only with dualStackAddressFamily, a router that accepts it, "
        "and a node address of that family.",
        "Correct the BGPAdvertisement or BGPPeer as the message says. `lbctl peers` shows the sessions.",
        Symptom.UNANNOUNCED,
        (
            "PEER_NOT_LISTED",
            "PEER_ELSEWHERE",
            "PEER_REFUSED",
            "PEER_AS_UNKNOWN",
            "FAMILY_NOT_CARRIED",
            "NO_NEXT_HOP",
            "CONFLICTING_LOCAL_PREF",
        ),
    ),
    Code(
        "LB044",
        "IP not announced yet",
        "The elected node has not reported the announcement. This is normal just after a change.",
        "If it persists, check `kubectl logs -n metallb-system POD --all-containers`. "
        "BGP needs the container bgp (Helm: speaker.bgp).",
        Symptom.UNANNOUNCED,
    ),
    Code(
        "LB045",
        "Conflict detection in progress",
        "A new layer 2 IP is checked for conflicts before its first announcement.",
        "Wait a few seconds; the IP is announced unless another host uses it.",
        Symptom.UNANNOUNCED,
        ("ASKING_FIRST",),
    ),
    Code(
        "LB046",
        "BFD session down",
        "The BGPPeer has a bfdProfile, but only the BGP hold timer detects failures now.",
        "Check that the router has BFD for this node, and that both ends agree on multihop (ebgpMultiHop). "
        "If so, a firewall may block UDP port 3784 (multihop: 4784).",
        Symptom.NONE,
    ),
    Code(
        "LB047",
        "IP in the nodes' subnet is advertised only over BGP",
        "Hosts in that subnet do not use the router. They send ARP or NDP requests, which no node answers.",
        "Add an L2Advertisement for the pool, or move the pool to another subnet.",
        Symptom.UNRESOLVED,
    ),
    Code(
        "LB050",
        "No controller ready",
        "No IPs are allocated. Assigned IPs are still announced.",
        "Check `kubectl describe deployments,pods -n metallb-system`, "
        "or pass --metallb-namespace if it is installed elsewhere.",
        Symptom.NONE,
        ("NO_CONTROLLER",),
    ),
    Code(
        "LB051",
        "Invalid configuration",
        "A resource is invalid; its last valid version, if any, stays in effect.",
        "Correct the named resource. `lbctl check FILE` validates manifests before you apply them.",
        Symptom.UNANNOUNCED,
        leads_to=("LB001", "LB003", "LB005", "LB013", "LB014", "LB030", "LB040", "LB043", "LB093"),
    ),
    Code(
        "LB052",
        "Stale cache",
        "A process has received nothing from the API server for longer than a watch timeout.",
        "Check connectivity from its node to the API server.",
        Symptom.NONE,
    ),
    Code(
        "LB053",
        "memberlist key mismatch",
        "Speakers with different keys cannot communicate and may announce the same IP.",
        "Give all speakers the same memberlist Secret, and restart those with another key.",
        Symptom.UNANNOUNCED | Symptom.WRONG_HOST | Symptom.SPEAKER_MISSING,
    ),
    Code(
        "LB054",
        "Speaker not ready",
        "Its node announces nothing, and other nodes take over its IPs; or it only lacks a BGP session or an advertisement. "
        "A rollout stops at it.",
        "Check `kubectl get pods -n metallb-system -o wide` and the Pod's log. If a node has no Pod, check the DaemonSet's "
        "tolerations and nodeSelector.",
        Symptom.UNANNOUNCED | Symptom.SPEAKER_MISSING,
    ),
    Code(
        "LB055",
        "Speakers cannot reach each other",
        "One considers another dead, or never joined it, and no Node, speaker or route shows why. "
        "Both may announce the same IP.",
        "This is a guess: if the nodes are up, check that no firewall blocks TCP and UDP port 7946 between them.",
        Symptom.UNANNOUNCED | Symptom.WRONG_HOST | Symptom.SPEAKER_MISSING,
    ),
    Code(
        "LB056",
        "Pod creation rejected",
        "Usually the namespace's Pod Security level is not `privileged`; speakers need the host network.",
        "Label the namespace pod-security.kubernetes.io/enforce=privileged. For other causes, see the Event.",
        Symptom.UNANNOUNCED | Symptom.SPEAKER_MISSING,
        leads_to=("LB050",),
    ),
    Code(
        "LB057",
        "Node is down",
        "The node is NotReady or does not answer. Other nodes take over its IPs.",
        "Check the node's power, network and kubelet. If it is gone for good, run `kubectl delete node NODE`.",
        Symptom.UNANNOUNCED | Symptom.SPEAKER_MISSING,
    ),
    Code(
        "LB058",
        "Node was renamed or replaced",
        "A NotReady Node has the address of a Ready one, as after a change of host name.",
        "If the NotReady Node is a leftover, run `kubectl delete node NODE`.",
        Symptom.UNANNOUNCED | Symptom.SPEAKER_MISSING,
    ),
    Code(
        "LB059",
        "Node lost its address",
        "The address that its speaker uses for memberlist is gone, as after a new DHCP lease or a pulled cable.",
        "Restore the link or the address, or let the kubelet report the new one (--node-ip). The speaker then follows.",
        Symptom.UNANNOUNCED | Symptom.SPEAKER_MISSING,
    ),
    Code(
        "LB060",
        "kube-proxy strictARP is off",
        "In IPVS mode without strictARP, every node answers ARP for every Service IP.",
        "Set ipvs.strictARP: true in the ConfigMap kube-system/kube-proxy, and restart kube-proxy.",
        Symptom.WRONG_HOST,
    ),
    Code(
        "LB061",
        "Port conflict",
        "Speakers use host port 7946 for memberlist. Another BGP daemon may claim port 179. In IPVS mode, a Pod's hostPort "
        "takes that port of every external IP.",
        "For memberlist, move the other program or set METALLB_ML_BIND_PORT. For BGP, peer each router with only one "
        "program per node.",
        Symptom.UNANNOUNCED | Symptom.SPEAKER_MISSING,
        leads_to=("LB042",),
    ),
    Code(
        "LB062",
        "Second load balancer",
        "Another implementation serves the same Services; the two overwrite each other's IPs.",
        "Keep the other one from serving Services, or give each its own loadBalancerClass (--lb-class). Start k3s with "
        "--disable=servicelb. Give kube-vip svc_enable=false, and do not remove it: it may hold the API server's IP.",
        Symptom.WRONG_HOST,
    ),
    Code(
        "LB063",
        "Pool overlaps the Pod or Service CIDR",
        "These IPs are unreachable from outside, or reach the wrong backend.",
        "Use free IPs from the node network, or routed to it.",
        Symptom.TIMEOUT,
    ),
    Code(
        "LB064",
        "Legacy ConfigMap is ignored",
        "MetalLB 0.13 replaced the ConfigMap `config` with custom resources.",
        "Save the ConfigMap to a file, run `lbctl migrate convert FILE`, apply the result, and delete the ConfigMap.",
        Symptom.UNANNOUNCED,
        leads_to=("LB001", "LB003", "LB030", "LB040", "LB093"),
    ),
    Code(
        "LB065",
        "All nodes excluded from load balancing",
        "Installers may set the exclusion label on every node of a small cluster.",
        "Run `kubectl label nodes --all node.kubernetes.io/exclude-from-external-load-balancers-`. Talos restores the label, "
        "so there remove it from the machine configuration, or set the Helm value speaker.ignoreExcludeLB to true "
        "(--ignore-exclude-lb). For a node in maintenance, run `lbctl maintenance stop NODE`.",
        Symptom.UNANNOUNCED,
        leads_to=("LB032",),
    ),
    Code(
        "LB066",
        "BGP peer without BFD",
        "A dead node keeps receiving traffic until the hold time expires, by default after up to 90 s.",
        "Set the BGPPeer's spec.holdTime to 9s. "
        "For detection within a second, set spec.bfdProfile and enable BFD on the router.",
        Symptom.NONE,
    ),
    Code(
        "LB067",
        "Target port closed or missing",
        "kube-proxy rejects traffic to this port of the Service, or the Pods do not listen on its targetPort.",
        "Match the Service's targetPort and protocol to a container port. "
        "Without a selector, match the EndpointSlice's port name.",
        Symptom.REFUSED | Symptom.TIMEOUT,
    ),
    Code(
        "LB068",
        "Announced from outside the subnet",
        "The announcing node has no address in the IP's subnet, so clients' ARP or NDP requests may not reach it.",
        "Limit the L2Advertisement to nodes and interfaces in that subnet. "
        "With externalTrafficPolicy: Local, run the Pods there.",
        Symptom.UNANNOUNCED,
    ),
    Code(
        "LB069",
        "No endpoint in one IP family",
        "The Service has an IP of a family in which it has no ready endpoint, so connections to that IP fail.",
        "Give the Pods addresses of both families in the CNI's configuration, or make the Service single-stack.",
        Symptom.REFUSED | Symptom.TIMEOUT,
    ),
    Code(
        "LB070",
        "No ARP or NDP reply",
        "A speaker announces the IP, but another node's reachability test got no reply.",
        "Check that the L2Advertisement's interfaces are on the clients' VLAN. If so, a switch, hypervisor or provider may "
        "drop ARP or NDP.",
        Symptom.UNANNOUNCED,
    ),
    Code(
        "LB071",
        "Wrong host answers for the IP",
        "A host other than the announcing node replies, so clients may reach either.",
        "Remove the IP from the host with that MAC address, or from the pool; "
        "if it is the API server's IP, only from the pool. If the host is a node, see LB041, LB060 and LB091.",
        Symptom.WRONG_HOST,
    ),
    Code(
        "LB072",
        "Service port unreachable",
        "The right node answers for the IP, but connections are refused or time out.",
        "Check that the Pods listen on the targetPort in that IP family. Other guesses are the NetworkPolicies, and kube-proxy "
        "and the firewall on the announcing node.",
        Symptom.REFUSED | Symptom.TIMEOUT,
    ),
    Code(
        "LB073",
        "Announcing interface has no carrier",
        "The announcing node lost the link in the IP's subnet.",
        "Check the cable, the switch port and any bond members.",
        Symptom.UNANNOUNCED | Symptom.SPEAKER_MISSING,
    ),
    Code(
        "LB074",
        "Reverse path filtering drops traffic",
        "rp_filter drops client packets on the announcing interface because the return route uses another.",
        "Give the interface an IPv4 address in the pool's subnet and set rp_filter=2, or list the right interface in the "
        "L2Advertisement.",
        Symptom.TIMEOUT | Symptom.OFF_SUBNET_TIMEOUT,
    ),
    Code(
        "LB075",
        "Node unhealthy",
        "A health check fails, so the node's IPs and routes move to healthier nodes.",
        "Repair what the reason names: link, switch port, kube-proxy or IP forwarding. Until then, drain the node.",
        Symptom.NO_CONNECTION,
        ("NODE_UNHEALTHY",),
    ),
    Code(
        "LB076",
        "Traffic steering unavailable",
        "It is turned on, but cannot work on a node. Where connections cannot be kept, failure detection takes 3 s on "
        "all nodes.",
        "Provide what the message names, such as an open port (docs/networks/firewalls.md) or kernel modules "
        "(docs/how-to/distributions.md#selinux).",
        Symptom.NONE,
    ),
    Code(
        "LB077",
        "Waiting for kube-proxy or traffic steering",
        "The next node does not serve the Service yet, so another node keeps the IP.",
        "If this lasts, check that node's kube-proxy and its speaker's log.",
        Symptom.NO_CONNECTION,
        ("WAITING_FOR_KUBE_PROXY", "WAITING_FOR_STEERING", "WAITING_FOR_SUCCESSOR"),
    ),
    Code(
        "LB078",
        "A filter needs the client's IP",
        "A NetworkPolicy or an allow list admits clients by their IPs. "
        "With externalTrafficPolicy: Cluster, kube-proxy replaces those with a node's.",
        "Set externalTrafficPolicy: Local on the LoadBalancer Service. "
        "Or filter with its spec.loadBalancerSourceRanges instead, and admit the nodes and the Pod network.",
        Symptom.REFUSED | Symptom.TIMEOUT,
    ),
    Code(
        "LB083",
        "Fast failover's pings are blocked",
        "A speaker whose pings and TCP connections to a live node go unanswered does not vote on a dead one.",
        "A firewall is the likely cause. Allow ICMP echo or TCP port 10250 between all nodes.",
        Symptom.NONE,
    ),
    Code(
        "LB084",
        "Fast failover lacks its permission",
        "The speakers cannot mark a dead node's Pods.",
        "Apply manifests/base/12-fast-failover.yaml, or set the Helm value fastFailover.enabled. The flag alone is not enough.",
        Symptom.NONE,
    ),
    Code(
        "LB085",
        "Fast failover has too few voters",
        "Pods are marked only if more than half of all speakers vote that their node is dead.",
        "Run at least three speakers, all with --fast-failover and memberlist.",
        Symptom.NONE,
    ),
    Code(
        "LB088",
        "Aggregated route for a Local Service",
        "A node that advertises the aggregate for one Service attracts the traffic of all others in it.",
        "Add a BGPAdvertisement without aggregation for the same pool and peers, or set externalTrafficPolicy: Cluster.",
        Symptom.ROUTED_TIMEOUT,
    ),
    Code(
        "LB089",
        "IP forwarding is off",
        "The kernel does not pass packets from the announcing interface on to Pods. An eBPF data plane may not need that.",
        "Set the named sysctl to 1 on that node, and keep it in the node's network configuration.",
        Symptom.TIMEOUT,
    ),
    Code(
        "LB091",
        "IP is configured on a node",
        "That node's kernel answers ARP or NDP for the IP, so clients may reach it instead of the announcing node.",
        "If it is the API server's IP, or the node needs it, remove it from the pool. "
        "Otherwise keep kube-vip (svc_enable=false) or keepalived from adding it, and run `ip address del` on that node.",
        Symptom.WRONG_HOST,
    ),
    Code(
        "LB092",
        "Gateway does not get its IP",
        "No Service has the IPs in the Gateway's spec.addresses.",
        "Do what the message says, or change the Gateway's spec.addresses.",
        Symptom.NONE,
    ),
    Code(
        "LB093",
        "No BGP peer",
        "The Service is advertised only over BGP, and no valid BGPPeer exists.",
        "Create a BGPPeer in the pool's namespace, or an L2Advertisement.",
        Symptom.UNANNOUNCED,
        ("NO_BGP_PEER",),
    ),
    Code(
        "LB096",
        "The CNI bypasses redirects between Pods",
        "Cilium and Antrea forward and translate the Pods' packets themselves, so these do not reach the speaker's rules. Such "
        "clients wait until fast failover has set a dead node's Pods to not ready, which needs the control plane.",
        "Keep DNS and backend Pods off the control plane nodes, and let the ingress controller retry on another Pod. If that "
        "CNI is no longer in use, delete its interface cilium_host or antrea-gw0.",
        Symptom.NONE,
    ),
    Code(
        "LB097",
        "Cluster IPs are not redirected",
        "A speaker redirects cluster IPs only if kube-proxy's settings show that clients keep the same source IP.",
        "In kube-proxy's configuration, set clusterCIDR to the Pod network, turn masqueradeAll off, and let metricsBindAddress "
        "include port 10249 of localhost. Then restart kube-proxy.",
        Symptom.NONE,
    ),
    Code(
        "LB098",
        "A speaker does not know the workloads yet",
        "A speaker redirects connections to a dead node's Pod only if it knows that the Pod's workload is stateless. A new "
        "speaker learns that from the others or from the API server, usually within a minute.",
        "Wait a minute. If it lasts, check that the speakers reach the API server and each other's memberlist port by TCP, "
        "and that node health is on.",
        Symptom.NONE,
    ),
    Code(
        "LB099",
        "An ingress controller is not recognized",
        "The speakers redirect connections to a dead node's Pods only for a known ingress controller. Others wait for fast "
        "failover, which needs the control plane.",
        "Annotate the controller's LoadBalancer Service with lb.metallb-py.io/ingress-controller=true.",
        Symptom.NONE,
    ),
    Code(
        "LB100",
        "The client has no route",
        "The machine that ran `lbctl probe` has no route to the IP, or a router or firewall reports the IP as unreachable.",
        "Check this machine's address and default route in that IP family, then the routes and firewalls on the way.",
        Symptom.NO_ROUTE,
    ),
    Code(
        "LB101",
        "Stale neighbor entry",
        "The client or a router sends the IP's traffic to a MAC address that does not answer for it.",
        "Delete the entry with `ip neighbour del`. "
        "If this recurs after each failover, the client misses or ignores gratuitous ARP or Neighbor Advertisements.",
        Symptom.TIMEOUT,
    ),
    Code(
        "LB102",
        "Requests or replies are lost",
        "The client's connections get no reply at all, not even a refusal.",
        "This is a guess: check the node's route back to this machine, NetworkPolicies, and the firewalls on the way.",
        Symptom.TIMEOUT,
    ),
    Code(
        "LB103",
        "The Service does not admit the client",
        "The client's address is outside the Service's spec.loadBalancerSourceRanges.",
        "Add the client's subnet to spec.loadBalancerSourceRanges. Behind NAT, add the translated address.",
        Symptom.TIMEOUT,
    ),
    Code(
        "LB120",
        "IP conflict with the API server",
        "`metallb-py api-ip` holds the IP. A Service with the same IP could cut the nodes off from the API server.",
        "Remove the IP from the pool, and request another one for the Service.",
        Symptom.UNANNOUNCED | Symptom.WRONG_HOST,
        ("ADDRESS_OF_API_SERVER",),
    ),
    Code(
        "LB121",
        "The API server's IP is not highly available",
        "An api-ip Pod has a problem, or the IP lacks a single holder and a ready standby.",
        "Run api-ip on every control plane node, "
        "and read `kubectl logs -n kube-system -l app.kubernetes.io/name=metallb-py-api-ip`.",
        Symptom.NONE,
    ),
    Code(
        "LB130",
        "Asymmetric routing",
        "Replies to clients outside the node's subnets follow the node's default route, which uses another interface. "
        "A stateful firewall may drop them.",
        "Set the annotation lb.metallb-py.io/gateway of the L2Advertisement to the router in the pool's VLAN.",
        Symptom.OFF_SUBNET_TIMEOUT,
    ),
    Code(
        "LB131",
        "Replies do not use the gateway",
        "The L2Advertisement names a gateway, but a node cannot use it, and routes its replies as without one.",
        "Check the gateway's address and the node's VLAN interface. The speakers need NET_ADMIN: turn on traffic steering.",
        Symptom.OFF_SUBNET_TIMEOUT,
    ),
    Code(
        "LB132",
        "A node's route leads elsewhere",
        "The node has no route to a client, another node or a router, or one through the wrong interface. "
        "A VPN that offers the local subnet, or a Docker network with the same range, has that effect.",
        "Check `ip route get ADDRESS` and `ip rule` on that node. Add the missing route, "
        "take the subnet out of the VPN's routes (Tailscale: --accept-routes=false), or give the other network another range.",
        Symptom.TIMEOUT | Symptom.SPEAKER_MISSING,
    ),
    Code(
        "LB133",
        "A bridge drops packets for other nodes",
        "The node's LAN is on a Linux bridge, and the route to an endpoint leads back into it. With br_netfilter, the kernel "
        "bridges the translated packet instead of routing it, and sends nothing out of the port that it came from.",
        "Set externalTrafficPolicy: Local, let the CNI use a tunnel such as VXLAN, or take the node's LAN off the bridge. "
        "Or set net.bridge.bridge-nf-call-iptables and -ip6tables to 0, if no Pods are on a bridge such as cni0.",
        Symptom.TIMEOUT,
    ),
    Code(
        "LB134",
        "Node address unusable for memberlist",
        "Speakers reach each other at their Nodes' first InternalIP. It is missing, of another IP family, or the same on "
        "several nodes, as with the NAT interface of VirtualBox. Several nodes may then announce one IP.",
        "Set each kubelet's --node-ip to the node's own address in the network that the nodes share, restart it, "
        "and delete the speaker's Pod.",
        Symptom.UNANNOUNCED | Symptom.WRONG_HOST | Symptom.SPEAKER_MISSING,
    ),
    Code(
        "LB150",
        "Two nodes announce a shared IP",
        "Services share an IP, but their first IPs differ. They have separate elections beside a speaker of MetalLB, "
        "and without memberlist or node health.",
        "Finish the migration and leave memberlist and node health on, or make the Services share both of their IPs or none.",
        Symptom.WRONG_HOST,
    ),
    Code(
        "LB155",
        "Speaker rollout stalled",
        "A speaker Pod on a node that is down counts against the DaemonSet's maxUnavailable, "
        "so the other nodes keep the old speaker.",
        "Start the node, or delete its Node if it is gone for good. "
        "To finish without it, run the command that `lbctl doctor` prints.",
        Symptom.NONE,
    ),
    Code(
        "LB156",
        "Pod is starting or stopping",
        "That is expected during an installation or a rollout. "
        "A Pod that crashes, or takes over two minutes, is LB050 or LB054.",
        "Wait with `lbctl status --wait`.",
        Symptom.UNANNOUNCED | Symptom.SPEAKER_MISSING,
    ),
    Code(
        "LB160",
        "IP moved during the probe",
        "Other nodes announce the IP than when `lbctl probe` started, so it probed again. Both nodes answer during a move.",
        "If you did not expect a move, `lbctl events` shows its reason.",
        Symptom.NONE,
    ),
    Code(
        "LB161",
        "Connections stall after the handshake",
        "The SYN is answered, but later packets are lost. Usually a stateful firewall sees only one direction.",
        "Check whether the node's replies bypass a stateful router, as they do for a client in the nodes' subnet. If so, "
        "exempt the pool from its connection tracking, or move the clients to another subnet. "
        "Otherwise look for an overloaded endpoint.",
        Symptom.NONE,
    ),
    Code(
        "LB170",
        "Webhook unreachable",
        "The API server cannot call the controller's webhooks. "
        "It rejects edits. It admits new resources unchecked, or with failurePolicy Fail rejects them too.",
        "Check that the ValidatingWebhookConfiguration exists and has a caBundle. If so, the Pod network, a NetworkPolicy or a "
        "firewall may keep the API server from port 9443 of the controller's Pod. "
        "To edit meanwhile, see docs/reference/webhooks.md#failure-policy.",
        Symptom.NONE,
    ),
    Code(
        "LB171",
        "Node in maintenance",
        "`lbctl maintenance start` has excluded the node, so it announces only IPs that no other node can serve.",
        "When the work is done, run `lbctl maintenance stop NODE`.",
        Symptom.NONE,
    ),
    Code(
        "LB172",
        "CIDR with host bits",
        "A pool entry such as 192.0.2.200/28 means its whole network, 192.0.2.192 to 192.0.2.207.",
        "Write the network's address if that is intended. Otherwise write first-last; Services outside it then get another IP.",
        Symptom.NONE,
    ),
    Code(
        "LB180",
        "Unreliable link",
        "A node's link keeps failing or loses many packets. "
        "If the fault is known to be that node's, its IPs move to other nodes.",
        "Drain the node, and check its cable, NIC and switch port. "
        "If several nodes report it, check the switch or uplink that they share.",
        Symptom.NONE,
    ),
    Code(
        "LB181",
        "Speaker short of CPU",
        "A speaker keeps waiting for CPU. Its IPs stay, but its ARP replies and failovers are late.",
        "Remove the speaker's CPU limit, raise its CPU request, or reduce the load on the node or its hypervisor.",
        Symptom.NONE,
    ),
    Code(
        "LB200",
        "No controller for the class",
        "The class of an Ingress or Gateway does not exist, or no controller has accepted it.",
        "Name a class from `kubectl get ingressclass` or `kubectl get gatewayclass`, and check that its controller runs.",
        Symptom.NONE,
    ),
    Code(
        "LB201",
        "No address published",
        "No controller has written an address to the status of the Ingress or Gateway.",
        "Give the controller a LoadBalancer Service, and let it publish that IP, as with --publish-service.",
        Symptom.NONE,
    ),
    Code(
        "LB202",
        "Wrong address published",
        "The Ingress or Gateway shows a node's IP, a cluster IP, 127.0.0.1, or an IP that no Service has.",
        "Let the controller publish the IP of its LoadBalancer Service, as with --publish-service.",
        Symptom.NONE,
    ),
    Code(
        "LB203",
        "No rule for the request",
        "No rule of an Ingress, HTTPRoute or IngressRoute matches the host and path, or two compete for them.",
        "Correct the URL or the rule. lbctl does not read the rules of other kinds of route, or those in a controller's files.",
        Symptom.NONE,
    ),
    Code(
        "LB204",
        "Backend not found",
        "A rule names a Service or port that does not exist.",
        "Correct the rule's backend, or create the Service.",
        Symptom.NONE,
    ),
    Code(
        "LB205",
        "Gateway or route not accepted",
        "A listener is invalid, a route is attached to none, or a reference is not allowed.",
        "Correct what the condition names. The controller's log may say more.",
        Symptom.NONE,
    ),
    Code(
        "LB206",
        "Controller ignores the Ingress",
        "The controller's flags exclude the Ingress or IngressRoute, or that names something which the controller lacks.",
        "Change the flag, or the route's annotation or field.",
        Symptom.NONE,
    ),
    Code(
        "LB207",
        "Certificate problem",
        "The TLS Secret is missing, or the certificate is expired, untrusted or for another host.",
        "Put a valid certificate for this host into the TLS Secret, "
        "and name that in the Ingress's spec.tls or in the listener.",
        Symptom.NONE,
    ),
    Code(
        "LB208",
        "Name leads elsewhere",
        "The host name does not resolve to the controller's external IP.",
        "Correct the DNS record or the hosts file.",
        Symptom.NONE,
    ),
    Code(
        "LB209",
        "NetworkPolicy excludes the controller",
        "The policies that select a backend's Pods do not admit the controller. If the CNI enforces them, requests fail.",
        "Add an ingress rule for the controller's namespace and the Pods' own port.",
        Symptom.NONE,
    ),
    Code(
        "LB210",
        "Request fails",
        "A connection opens but the request fails, and the cluster's objects show no cause.",
        "Read the logs of the controller and the application.",
        Symptom.NONE,
    ),
    Code(
        "LB211",
        "Controller's Service lacks the port",
        "The port of a URL or listener is not among those of the controller's Service.",
        "Add the port to that Service, or use one that it has.",
        Symptom.NONE,
    ),
    Code(
        "LB212",
        "Backend speaks only HTTPS",
        "The controller sends plain HTTP to Pods that expect TLS. Clients get 400 or 502.",
        "Let the controller use TLS to the backend, or let the application serve plain HTTP.",
        Symptom.NONE,
    ),
    Code(
        "LB217",
        "Backend speaks only plain HTTP",
        "The controller uses TLS to Pods that do not. "
        "Traefik does so for port 443, and for a port whose name starts with https. Clients get 500 or 502.",
        "Let the controller use plain HTTP to the backend, or lead the Service to the Pods' HTTPS port.",
        Symptom.NONE,
    ),
    Code(
        "LB218",
        "Server expects the PROXY protocol",
        "The server wants a PROXY header on each connection, and metallb-py adds none. Clients get 400 or a reset.",
        "Unless a proxy before it adds the header, turn the protocol off: in ingress-nginx, remove use-proxy-protocol "
        "from its ConfigMap. To see the clients' IPs, set externalTrafficPolicy: Local.",
        Symptom.NONE,
    ),
    Code(
        "LB219",
        "Login Service not found",
        "The controller asks a Service about each request, by auth-url or forwardAuth. That Service or its port is missing.",
        "Correct the address in the annotation, the ConfigMap or the Middleware, or create the Service.",
        Symptom.NONE,
    ),
    Code(
        "LB230",
        "BGP session flaps",
        "The session is up, but was lost at least three times in ten minutes. Each loss can move or break connections.",
        "Act on the cause of the last loss; `lbctl events` and the router's log have the others. "
        "Check that both ends agree on BFD, and look for packet loss or an overloaded router.",
        Symptom.ROUTED_TIMEOUT,
    ),
    Code(
        "LB231",
        "Router offers no graceful restart",
        "The router drops a node's routes whenever its speaker restarts, as in a rollout.",
        "Enable graceful restart for the nodes on the router; its helper mode is enough.",
        Symptom.NONE,
    ),
    Code(
        "LB232",
        "Route failover has no effect",
        "Live nodes outbid a dead node's routes with a MED. None sends it while one advertising speaker cannot, "
        "and a router does not compare it between nodes that each have their own AS.",
        "Remove the obstacle that the message names. Until then, use BFD, or set the BGPPeer's spec.holdTime to 9s.",
        Symptom.NONE,
    ),
    Code(
        "LB233",
        "Router may still use a dead node's route",
        "Without BFD or route failover, a router keeps a dead node's routes until the hold time expires. "
        "The connections that it sends there fail.",
        "Wait, or clear that node's session on the router. For the future, use BFD, or set the BGPPeer's holdTime to 9s.",
        Symptom.TIMEOUT | Symptom.ROUTED_TIMEOUT,
    ),
    Code(
        "LB240",
        "The platform rules fast failover out",
        "Fast failover needs Kubernetes 1.30. OpenShift gets only the basic install.",
        "The chart leaves out what cannot work. Without Helm, apply manifests/overlays/basic.",
        Symptom.NONE,
    ),
    Code(
        "LB241",
        "No kube-proxy",
        "The CNI can replace kube-proxy, and no Pod or distribution shows one. Traffic steering then turns itself off.",
        "Keep fast failover on, because it still helps (docs/networks/cni.md#without-kube-proxy).",
        Symptom.NONE,
    ),
)

CODES: Final[Mapping[str, Code]] = {code.number: code for code in _ALL}
_BY_REASON: Final = {reason.replace("_", "").lower(): code for code in _ALL for reason in code.reasons}


def of_reason(reason: str) -> Code | None:
    """Return the code for a reason from /status (NO_POOLS) or a condition (NoPools); None if it is not a problem."""
    return _BY_REASON.get(reason.replace("_", "").lower())


def page(code: Code) -> str:
    """Return the output of `lbctl explain LB012`."""
    return f"{code.number}: {code.title}\n\n{code.cause}\n\nFix: {code.remedy}"


def document() -> str:
    """Return the content of docs/reference/codes.md."""
    sections = [f"## {code.number}: {code.title}\n\n{code.cause}\n\n**Fix:** {code.remedy}\n" for code in _ALL]
    head = (
        "# Codes\n\nEvery `lbctl` finding has a code; `lbctl explain LB012` prints its entry. Generated from "
        "`config/codes.py`.\n"
    )
    return "\n".join([head, *sections])
