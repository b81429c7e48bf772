"""Which quota is in effect after a Namespace's annotations have changed."""

import msgspec
import pytest

from controller.quotas import in_effect
from metallb_py.kube.objects import Namespace


@pytest.mark.parametrize(
    ("annotations", "limit"),
    [
        ({"lb.metallb-py.io/max-addresses": "5"}, 5),
        ({"lb.metallb-py.io/max-addresses": "five"}, 3),
        ({"lb.metallb-py.io/max-adresses": "5"}, 3),
        ({"lb.metallb-py.io/max-ips": "5"}, 3),
        ({"metallb.io/max-addresses": "5"}, 3),
        ({"lb.metallb-py.io/owner": "team-a"}, None),
        ({"metallb.io/address-pool": "public"}, None),
        ({}, None),
    ],
)
def test_only_a_mistyped_quota_keeps_the_last_valid_one(annotations, limit):
    namespace = msgspec.convert({"metadata": {"name": "a", "annotations": annotations}}, Namespace)
    assert in_effect(namespace, last_valid=3) == limit
