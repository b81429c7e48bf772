"""The flows to an avoided endpoint are deleted once, even if conntrack fails at first."""

import pytest

from lab.waiting import until
from metallb_py.kernel.host import LINUX
from speaker.health.service_proxy.proxy_client import ProxyClient
from speaker.steering.avoidance.kernel import AvoidanceKernel
from speaker.steering.avoidance.redirects import Redirects
from speaker.steering.rule_loading.environment import Environment
from tests.support.wires import at_work
from tests.unit.metallb_py.kernel.programs import FAIL, FLOWS, install_conntrack


@pytest.mark.parametrize("node_returns", [False, True])
async def test_a_failed_deletion_is_retried_unless_the_node_has_returned(tmp_path, monkeypatch, node_returns):
    monkeypatch.setattr("speaker.steering.rule_loading.job.FIRST_RETRY_S", 0.001)
    repaired, deleted = tmp_path / "repaired", tmp_path / "deleted"
    deleted.touch()
    install_conntrack(tmp_path, monkeypatch, f"[ -e {repaired} ] || {{ {FAIL}; }}; echo ${{5#*=}} >> {deleted}")
    kernel, redirects = (
        AvoidanceKernel(Environment(LINUX, ProxyClient(), uplinks=tuple, changed=lambda: None), lambda: None),
        Redirects(flows=dict.fromkeys(FLOWS, "b")),
    )

    async def doom(*flows):
        kernel.want(redirects, set(flows))
        await kernel._update_redirects()

    async with at_work(kernel.deleting.run()):
        await doom(FLOWS[0])
        await until(lambda: "Cannot allocate memory" in kernel.deleting.problem, "the report")
        if node_returns:
            await doom()
        else:
            repaired.touch()
        await until(lambda: not kernel.deleting.problem, "the problem to clear")
        assert deleted.read_text().split() == ([] if node_returns else ["198.18.0.1"])
        repaired.touch()
        await doom(*FLOWS)
        await until(lambda: len(kernel._deleted) == 2, "both deletions")
        assert sorted(deleted.read_text().split()) == ["198.18.0.1", "198.18.0.2"]
