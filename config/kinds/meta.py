"""Types shared by all Kubernetes objects: metadata, label selectors and conditions.

Used by the custom resources and by the built-in kinds in metallb_py.kube.objects. Unknown metadata fields are ignored, because
the API server owns them.
"""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

Labels = dict[str, str]


class ApiStruct(msgspec.Struct, frozen=True, gc=False, kw_only=True, rename="camel", omit_defaults=True):
    """Base class of API structs, which the garbage collector does not track: there may be millions.

    They are decoded from JSON and immutable, so they cannot form cycles.
    """


class OwnerReference(ApiStruct, frozen=True, kw_only=True):
    """The owner of an object, for Kubernetes garbage collection."""

    api_version: str
    kind: str
    name: str
    uid: str
    controller: bool = False
    block_owner_deletion: bool = False


class ObjectMeta(ApiStruct, frozen=True, kw_only=True):
    """The metadata fields that we read or write. All have defaults: a watch bookmark carries only the version."""

    name: str = ""
    namespace: str = ""
    uid: str = ""
    resource_version: str = ""
    generation: int = 0
    creation_timestamp: str = ""
    deletion_timestamp: str | None = None
    finalizers: tuple[str, ...] | None = None
    generate_name: str = ""
    labels: Labels | None = None
    annotations: dict[str, str] | None = None
    owner_references: tuple[OwnerReference, ...] | None = None


class LabelSelectorRequirement(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """A requirement on one label."""

    key: Annotated[str, Meta(description="Label key.")]
    operator: Annotated[
        Literal["In", "NotIn", "Exists", "DoesNotExist"],
        Meta(description="In and NotIn compare with values; Exists and DoesNotExist take none."),
    ]
    values: Annotated[tuple[str, ...], Meta(description="The values for In and NotIn.")] = ()


class LabelSelector(msgspec.Struct, frozen=True, kw_only=True, rename="camel", omit_defaults=True, forbid_unknown_fields=True):
    """A label query; an empty selector matches every object."""

    match_labels: Annotated[Labels, Meta(description="Required labels and their values.")] = {}
    match_expressions: Annotated[
        tuple[LabelSelectorRequirement, ...], Meta(description="Requirements that must all match.")
    ] = ()


class Condition(ApiStruct, frozen=True, kw_only=True):
    """One aspect of an object's state (Kubernetes API conventions, "Typical status properties")."""

    type: str
    status: str = "Unknown"
    reason: str = ""
    message: str = ""
    last_transition_time: str | None = None
    observed_generation: int = 0
