import pytest

from config.api_ip import Problem, Status
from lbctl.analysis.doctor.api_ip import results
from lbctl.facts.api_ip import ApiIpPod
from lbctl.facts.model import Facts


def pod(name, *problems, holder=False):
    status = Status("192.0.2.100", holder=holder, api_server_ready=True, problems=dict.fromkeys(problems, "detail"))
    return ApiIpPod(name, True, status)


HOLDER = pod("a", holder=True)
FACTS = Facts(lb_namespace="metallb-system")


def test_doctor_has_no_checks_where_api_ip_is_not_installed():
    assert not list(results(FACTS, []))


@pytest.mark.parametrize(
    ("pods", "expected_for_pods", "expected_for_ip"),
    [
        pytest.param([HOLDER, pod("b")], ["OK", "OK"], "OK", id="holder and standby"),
        pytest.param([HOLDER], ["OK"], "WARN", id="no standby"),
        pytest.param([HOLDER, pod("b", holder=True)], ["OK", "OK"], "FAIL", id="two holders"),
        pytest.param([pod("a"), pod("b")], ["OK", "OK"], "FAIL", id="no holder"),
        pytest.param([pod("a", Problem.FOREIGN_HOST)], ["WARN"], "WARN", id="foreign holder"),
        pytest.param([HOLDER, pod("b", Problem.INTERFACE)], ["OK", "FAIL"], "WARN", id="broken standby"),
        pytest.param([HOLDER, pod("b", "problem_of_a_later_version")], ["OK", "WARN"], "OK", id="unknown problem"),
        pytest.param([pod("a"), ApiIpPod("b", True, "no permission")], ["OK", "UNKNOWN"], "UNKNOWN", id="unread ready Pod"),
        pytest.param([HOLDER, ApiIpPod("b", False, "timed out")], ["OK", "FAIL"], "UNKNOWN", id="unread unready Pod"),
    ],
)
def test_doctor_judges_each_pod_and_then_the_ip(pods, expected_for_pods, expected_for_ip):
    *pod_results, ip_result = results(FACTS, pods)
    assert [result.status for result in pod_results] == expected_for_pods
    assert ip_result.status == expected_for_ip
