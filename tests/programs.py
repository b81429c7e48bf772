"""`python -m tests.programs` builds MetalLB's programs in advance, because that takes longer than a test may."""

from tests.support.programs import METALLB

if __name__ == "__main__" and METALLB.may_build:
    METALLB.build_all()
