"""The commands that move BGP from frr-k8s to metallb-py, and back, one node at a time. Pure.

Helm removes or creates frr-k8s on all nodes at once, and MetalLB's speaker is Ready without it. So both directions
delete the old DaemonSet without its Pods, let Helm do its work, and then delete those Pods node by node.

* Forwards, frr-k8s keeps its sessions. Our speakers wait while another program on their node has a session with the router.
* Backwards, our speakers keep theirs. MetalLB's speaker stays Pending on each node for as long as ours has the host ports.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from lbctl.gitops.releases import Tool
from lbctl.output.shell import shell_text

INSTANCE: Final = "app.kubernetes.io/instance"
COMPONENT: Final = "app.kubernetes.io/component"
ON_NODE: Final = shell_text("--field-selector spec.nodeName=$NODE")
EACH_NODE: Final = "# Do the rest for one node at a time, with NODE set to its name."


@dataclass(frozen=True, slots=True)
class Handover:
    """The shell lines for one Helm release. `connection` has the flags with which kubectl and lbctl reach the cluster."""

    release: str
    namespace: str
    tool: Tool
    external_namespace: str
    """That of a separately installed frr-k8s; empty if it is part of the release."""
    connection: Sequence[str]

    def forwards(self, upgrade: Sequence[str]) -> Iterator[str]:
        """Yield the steps of the migration around the lines that upgrade the release."""
        is_bundled = not self.external_namespace
        if is_bundled:
            yield from self._orphan("frr-k8s")
            if self.tool is Tool.ARGO_CD:  # It may track objects by this label, and would prune the Pods.
                yield self._disown("frr-k8s")
        yield from upgrade or ["# Now change the release, and wait until the speakers' DaemonSet has the new image."]
        yield (
            "# Until a node's turn, frr-k8s advertises the old routes there. "
            "Do not change Services or move their Pods meanwhile."
        )
        peers = shell_text("lbctl peers {}", [f"--metallb-namespace={self.namespace}", *self.connection])
        yield "# A node's turn has come when this shows that another program has its sessions:"
        yield peers
        yield EACH_NODE
        if is_bundled:
            yield shell_text("{} delete pod -l {}=frr-k8s {}", self._kubectl(), COMPONENT, ON_NODE)
        yield shell_text(
            "{} delete frrconfiguration.frrk8s.metallb.io metallb-$NODE --ignore-not-found",
            self._kubectl(self.external_namespace),
        )
        yield "# With BFD, wait for its detection time: the router resets the sessions once more when it misses frr-k8s's bfdd."
        yield "# Repeat this until the node's sessions are up, and have sent all prefixes:"
        yield peers

    def backwards(self, rollback: Sequence[str]) -> Iterator[str]:
        """Yield the steps of the rollback around the line that rolls the release back. They suit an unfinished one too."""
        yield from self._orphan("speaker")
        yield self._disown("speaker")
        yield from rollback or ["# Now revert the release, and wait until the speakers' DaemonSet is back."]
        # Wait for the release's Deployments, because one of them is the webhook that admits FRRConfigurations.
        yield shell_text("{} rollout status deployment -l {}={}", self._kubectl(), INSTANCE, self.release)
        yield EACH_NODE
        # A bundled frr-k8s is restarted too, because with BFD our speaker held the ports that its bfdd needs.
        components = "speaker" if self.external_namespace else "speaker,frr-k8s"
        yield shell_text("{} delete pod -l {} {}", self._kubectl(), f"{COMPONENT} in ({components})", ON_NODE)
        yield "# Repeat this until the node's sessions are up, and PfxSnt counts their prefixes:"
        kubectl = self._kubectl(self.external_namespace)
        pod = shell_text("{} get pod -o name -l {}=frr-k8s {}", kubectl, COMPONENT, ON_NODE)
        yield shell_text("{} exec $({}) -c frr -- vtysh -c 'show bgp vrf all summary'", kubectl, pod)

    def _orphan(self, component: str) -> Iterator[str]:
        if self.tool is not Tool.HELM:
            yield f"# Keep {self.tool} from restoring the DaemonSet that the next command deletes. Its Pods keep running."
        yield shell_text("{} delete daemonset {} --cascade=orphan", self._kubectl(), self._selector(component))

    def _disown(self, component: str) -> str:
        """Return the command that keeps a new DaemonSet from adopting, and so replacing, the running Pods."""
        return shell_text("{} label pod {} {}-", self._kubectl(), self._selector(component), INSTANCE)

    def _selector(self, component: str) -> str:
        return shell_text("-l {}={},{}={}", INSTANCE, self.release, COMPONENT, component)

    def _kubectl(self, namespace: str = "") -> str:
        return shell_text("kubectl {}", [*self.connection, "-n", namespace or self.namespace])
