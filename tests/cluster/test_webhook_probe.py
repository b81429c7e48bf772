"""`lbctl doctor` notices a webhook that the API server cannot reach, under both failure policies."""

import json

from lab.cluster.handle import SYSTEM, Cluster
from lab.waiting import wait_for

CONFIGURATION = "validatingwebhookconfiguration/metallb-webhook-configuration"


def verdict(cluster: Cluster, *flags: str) -> str:
    results = json.loads(cluster.lbctl("doctor", "--output=json", f"--metallb-namespace={SYSTEM}", *flags).stdout)
    (result,) = (result for result in results if "reaches the webhook" in result["claim"])
    assert {finding["code"] for finding in result["findings"] + result["warnings"]} <= {"LB170"}
    return result["status"]


def configure(cluster: Cluster, port: int, policy: str) -> None:
    webhook = {
        "name": "create.ipaddresspoolvalidationwebhook.metallb.io",
        "clientConfig": {"service": {"port": port}},
        "failurePolicy": policy,
        "timeoutSeconds": 5,
    }
    cluster.kubectl("patch", CONFIGURATION, "--patch", json.dumps({"webhooks": [webhook]}))


def test_doctor_reports_an_unreachable_webhook(cluster: Cluster) -> None:
    pools = cluster.kubectl("get", "ipaddresspools", "-n", SYSTEM, "--output=name")
    cluster.kubectl("create", "rolebinding", "viewer", "-n", SYSTEM, "--clusterrole=view", "--user=viewer")
    for port, policy, status in ((444, "Ignore", "WARN"), (444, "Fail", "FAIL"), (443, "Ignore", "OK")):
        configure(cluster, port, policy)
        wait_for(lambda status=status: verdict(cluster) == status, f"the status {status}")
    assert verdict(cluster, "--as=viewer") == "SKIP"
    assert cluster.kubectl("get", "ipaddresspools", "-n", SYSTEM, "--output=name") == pools
    cluster.kubectl("delete", "rolebinding", "viewer", "-n", SYSTEM)
