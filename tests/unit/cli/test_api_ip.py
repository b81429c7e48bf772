import pytest

from cli.analysis.api_ip import results
from cli.facts.api_ip import ApiIpPod
from cli.facts.model import Facts
from config.api_ip import Problem, Status


def pod(name, *problems, holder=False):
    status = Status("192.0.2.100", holder=holder, api_server_ready=True, problems=dict.fromkeys(problems, "detail"))
    return ApiIpPod(name, True, status)


HOLDER = pod("a", holder=True)


@pytest.mark.parametrize(
    ("pods", "expected"),
    [
        ([], ""),
        ([HOLDER, pod("b")], "OK OK OK"),
        ([HOLDER], "OK WARN"),
        ([HOLDER, pod("b", holder=True)], "OK OK FAIL"),
        ([pod("a"), pod("b")], "OK OK FAIL"),
        ([pod("a", Problem.FOREIGN_HOST)], "WARN WARN"),
        ([HOLDER, pod("b", Problem.INTERFACE)], "OK FAIL WARN"),
        ([HOLDER, pod("b", "problem_of_a_later_version")], "OK WARN OK"),
        ([pod("a"), ApiIpPod("b", True, "no permission")], "OK UNKNOWN UNKNOWN"),
        ([HOLDER, ApiIpPod("b", False, "timed out")], "OK FAIL UNKNOWN"),
    ],
)
def test_doctor_judges_each_pod_and_then_the_ip(pods, expected):
    assert [one.status for one in results(Facts(lb_namespace="metallb-system"), pods)] == expected.split()
