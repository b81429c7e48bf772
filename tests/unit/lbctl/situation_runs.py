"""Runs explain, doctor or probe on a Row of situations.py, and returns the exit status."""

from argparse import Namespace
from dataclasses import replace
from itertools import cycle, islice

from lbctl.analysis.doctor.probes import Probe
from lbctl.client_probe.model import Datagrams, Observation, Outcome
from lbctl.commands import doctor, explain, probe
from lbctl.reachability_tests import conclude
from tests.support.lbctl.clusters import ADDRESS
from tests.unit.lbctl.situations import ON_LINK, arp

PROBE = Probe("default/web", ADDRESS, 80, "n1")


def node_probes(row):
    return conclude(row.facts, row.later or row.facts, [("n2", PROBE, row.node)] if row.node else [], ())


def run_explain(row, output="json"):
    return explain.render(row.facts, "web", "default", output, node_probes(row).causes)


def run_doctor(row, output="json"):
    return doctor.render(row.facts, output, before=False, probe_results=[node_probes(row).result])


def run_probe(row, output="json"):
    facts = row.facts

    def observe(address, wanted, _timeout_s, udp_ports):
        nonlocal facts
        mac = f"mac-{facts.layer2[0].node if facts.layer2 else 'n1'}"
        seen = Observation(address, ON_LINK, ports=dict.fromkeys(wanted, (Outcome.ACCEPTED,)), **arp(mac))
        seen = replace(seen, udp=dict.fromkeys(udp_ports, Datagrams((Outcome.SILENT,))))
        if facts is row.facts and str(address) == facts.service("default/web").status.load_balancer.ingress[-1].ip:
            seen = replace(seen, **row.client or {})
        facts = row.later or facts
        return replace(seen, ports={port: tuple(islice(cycle(seen.ports[port]), wanted[port])) for port in seen.ports})

    options = Namespace(service="web", namespace="default", port=[], timeout=1, output=output)
    return probe.run(options, lambda *_: facts, observe)
