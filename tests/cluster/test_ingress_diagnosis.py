"""lbctl names why an Ingress fails behind the real Traefik, and finds nothing wrong with one that answers."""

import json
import re

import trustme

from lab.clients.kubectl import CommandError
from lab.cluster.handle import INGRESS_MANIFEST, WEB_IMAGE, Cluster
from lab.waiting import wait_for
from tests.support.marks import long

FRONT = """
apiVersion: v1
kind: Service
metadata: {name: ingress}
spec: {type: LoadBalancer, selector: {app: ingress}, ports: [{port: 80}]}
"""
APPLICATION = """
apiVersion: v1
kind: Service
metadata: {name: NAME}
spec: SPEC
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: NAME}
spec:
  rules:
  - http: {paths: [{path: /NAME, pathType: Prefix, backend: {service: {name: NAME, port: {number: 80}}}}]}
"""
CASES = {
    "healthy": ("{selector: {app: backend}, ports: [{port: 80}]}", 200, set()),
    "selector": ("{selector: {app: typo}, ports: [{port: 80}]}", 404, {"LB012"}),
    "port": ("{selector: {app: backend}, ports: [{port: 8080, targetPort: 80}]}", 404, {"LB204"}),
    "closed": ("{selector: {app: backend}, ports: [{port: 80, targetPort: 3000}]}", 502, {"LB067"}),
    "tls": ("{selector: {app: tls}, ports: [{port: 80, targetPort: 8443}]}", 400, {"LB212"}),
    "plain": ("{selector: {app: backend}, ports: [{name: https, port: 80}]}", 500, {"LB217"}),
}
"""By name: the backend's Service, the status that a client gets, and the codes of `explain`."""
TLS_SERVER = """
echo "$0" > /tmp/pem
echo "daemon off; master_process off; user root; pid /tmp/pid; events {}
http { access_log off; server { listen 8443 ssl; ssl_certificate /tmp/pem; ssl_certificate_key /tmp/pem; return 200; } }
" > /tmp/nginx.conf
exec nginx -e stderr -c /tmp/nginx.conf
"""


@long
def test_explain_and_probe_agree_with_what_traefik_answers(cluster: Cluster) -> None:
    pem = trustme.CA().issue_cert("tls.test").private_key_and_cert_chain_pem.bytes().decode()
    cluster.kubectl("create", "deployment", "tls", f"--image={WEB_IMAGE}", "--", "sh", "-c", TLS_SERVER, pem)
    cluster.apply(FRONT, *(APPLICATION.replace("NAME", name).replace("SPEC", spec) for name, (spec, _, _) in CASES.items()))
    cluster.deploy_ingress()
    cluster.kubectl("delete", "ingress/backend")  # It would take every path.
    ip = cluster.external_ip("ingress")
    published = json.dumps({"status": {"loadBalancer": {"ingress": [{"ip": ip}]}}})  # The lab's Traefik writes no status.
    cluster.kubectl("patch", "ingress", *CASES, "--subresource=status", "--type=merge", "-p", published)

    def status_of(name: str) -> int:
        return int(
            cluster.run("client", "curl", "-s", "--noproxy", "*", "-m2", "-o/dev/null", "-w%{http_code}", f"{ip}/{name}")
        )

    def codes_of(name: str) -> set[str]:
        return set(re.findall(r"LB\d{3}", cluster.lbctl("explain", f"ingress/{name}").stdout))

    def probed_codes(name: str) -> set[str]:
        probed = cluster.execute("client", "lbctl", "probe", f"ingress/{name}", *cluster.lbctl_flags())
        return set(re.findall(r"LB\d{3}", probed.stdout))

    def check(name: str, status: int, codes: set[str]) -> None:
        wait_for(lambda: status_of(name) == status, f"status {status} for {name}", retry=CommandError)
        # On a busy machine, a Pod may not answer within lbctl's limit.
        wait_for(lambda: codes_of(name) == codes, f"the codes {codes} for {name}")
        probed = cluster.execute("client", "lbctl", "probe", f"ingress/{name}", *cluster.lbctl_flags())
        assert f"answers {status}" in probed.stdout, probed.stdout + probed.stderr
        assert probed.returncode == (1 if codes else 0), probed.stdout
        if name in {"tls", "plain"}:
            wait_for(lambda: codes <= probed_codes(name), f"the codes {codes} from a probe of {name}")

    for name, (_, status, codes) in CASES.items():
        check(name, status, codes)
    cluster.kubectl("annotate", "service/plain", "traefik.ingress.kubernetes.io/service.serversscheme=http")  # As advised.
    wait_for(lambda: status_of("plain") == 200, "status 200 with the annotation", retry=CommandError)
    assert codes_of("plain") == set()
    cluster.kubectl("delete", "ingress", *CASES)
    cluster.kubectl("delete", "--ignore-not-found", "--filename", INGRESS_MANIFEST)
