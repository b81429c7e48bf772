"""The subcommands read a controller's ConfigMap from a real API server, and `probe` recognizes a real PROXY listener."""

from __future__ import annotations

import asyncio
import json

import pytest
import trustme

from lab.waiting import until
from lbctl.facts.api import STATES
from metallb_py.kube.resources import CONFIG_MAPS, INGRESSES, NODES, PODS
from tests.integration.lbctl.commands import lbctl
from tests.integration.lbctl.traefik import DEFAULT, LOOPBACK
from tests.integration.permissions import bind_reader
from tests.support.api_servers import SERVICE_ACCOUNTS
from tests.support.ports import free_port

NGINX = """
daemon off; master_process off; pid nginx.pid; events {{}}
http {{
  access_log off; ssl_certificate pair.pem; ssl_certificate_key pair.pem;
  server {{ listen 127.0.0.1:{port} {options}; return {status}; }}
}}
"""


async def test_explain_doctor_and_what_if_name_the_proxy_protocol_in_the_config_map(cluster, capsys) -> None:
    await cluster.add(NODES, "n1")
    await cluster.add(SERVICE_ACCOUNTS, "default", DEFAULT)
    await cluster.pool()
    await cluster.add(STATES, "controller")  # It shows that something is installed.
    await cluster.service("nginx")
    await cluster.write_status("nginx", {"ip": LOOPBACK})
    container = {"name": "nginx", "image": "ingress-nginx", "args": ["--configmap=$(POD_NAMESPACE)/nginx"]}
    await cluster.add(PODS, "nginx", DEFAULT | {"labels": {"app": "nginx"}}, spec={"containers": [container]})
    await cluster.add(
        INGRESSES, "shop", DEFAULT, spec={"defaultBackend": {"service": {"name": "shop", "port": {"number": 80}}}}
    )
    status = {"status": {"loadBalancer": {"ingress": [{"ip": LOOPBACK}]}}}
    await cluster.client.patch(INGRESSES, "shop", status, namespace="default", subresource="status")

    async def output(*words):
        await lbctl(*words, "--kubeconfig", str(cluster.server.kubeconfig))
        return capsys.readouterr().out

    commands = (("explain", "ingress/shop"), ("doctor",), ("what-if",))
    assert ["LB218" in await output(*words) for words in commands] == [False] * 3
    await cluster.add(CONFIG_MAPS, "nginx", DEFAULT, data={"use-proxy-protocol": "true"})
    assert ["LB218" in await output(*words) for words in commands] == [True] * 3

    await bind_reader(cluster, "reader")
    (check,) = [check for check in json.loads(await output("doctor", "-o=json", "--as=reader")) if check["group"] == "routes"]
    assert (check["status"], check["not_checked"]) == ("SKIP", ["the routes of all namespaces could not be listed"])


@pytest.mark.needs("nginx")
@pytest.mark.parametrize(("scheme", "tls"), [("http", ""), ("https", "ssl")])
@pytest.mark.parametrize(("option", "status", "code"), [("proxy_protocol", 200, "LB218"), ("", 400, "LB210")])
async def test_probe_names_the_proxy_protocol_only_if_the_server_expects_it(
    scheme, tls, option, status, code, tmp_path, capsys
):
    port = free_port()
    trustme.CA().issue_cert(LOOPBACK).private_key_and_cert_chain_pem.write_to_path(tmp_path / "pair.pem")
    (tmp_path / "nginx.conf").write_text(NGINX.format(port=port, options=f"{tls} {option}", status=status))
    server = await asyncio.create_subprocess_exec("nginx", "-p", tmp_path, "-c", "nginx.conf", "-e", "stderr")
    try:
        _, writer = await until(lambda: asyncio.open_connection(LOOPBACK, port), retry=ConnectionError)
        writer.close()
        await lbctl(
            "probe", f"{scheme}://{LOOPBACK}:{port}/", "--kubeconfig", str(tmp_path / "none"), "--timeout=60", "-o=json"
        )
    finally:
        server.kill()
        await server.wait()
    assert [finding["code"] for finding in json.loads(capsys.readouterr().out)["findings"]] == [code]
