"""`python -m tools.deploy`, which `make deploy` runs: checks the cluster, delivers the image, and installs or upgrades.

Exit status: 0 deployed or a dry run, 1 a step failed, 2 a check failed and nothing was changed.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence

from tools.deploy import changes, image_only, options, plan, shell
from tools.deploy.shell import DeployError

INTERRUPTED = 130


def main(arguments: Sequence[str]) -> int:
    """Deploy; return the exit status."""
    try:
        asked = options.parse(arguments)
        shell.verbose = asked.verbose
        checked = image_only.check(asked) if asked.image_only else plan.make(asked)
    except DeployError as error:
        _report(error, "Nothing was changed.")
        return 2
    if asked.dry_run:
        shell.step(
            "Dry run: nothing was changed, and no image was built. If the source has changed, a real run replaces the Pods"
        )
        return 0
    try:
        if isinstance(checked, image_only.Delivery):
            image_only.carry_out(checked)
        else:
            with checked.cluster.advising():
                changes.carry_out(checked, asked)
    except DeployError as error:
        _report(error, "Once the cause is gone, run the same command again.")
        return 1
    return 0


def _report(error: DeployError, outcome: str) -> None:
    command = f"$ {shell.typed(error.command)}\n" if error.command else ""
    print(shell.printable(f"\n{command}deploy: {error.cause}\nFix: {error.remedy}\n{outcome}"), file=sys.stderr)


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        print("\ndeploy: interrupted. The same command finishes the work.", file=sys.stderr)
        sys.exit(INTERRUPTED)
