"""Packages the Helm chart as dist/metallb-py-VERSION.tgz."""

from __future__ import annotations

from tools.release.files import File, Tree, compressed, tar
from tools.release.product import CHART, Product, product


def package_chart(release: Product) -> bytes:
    """Return the chart archive, with the built image as its default."""
    repository, _, tag = release.image.rpartition(":")
    default_repository, _, default_tag = product().image.rpartition(":")
    files = {str(path.relative_to(CHART)): path.read_text(encoding="utf-8") for path in CHART.rglob("*") if path.is_file()}
    for name, empty in (("values.yaml", '""'), ("defaults.yaml", "''")):  # Each file with its spelling of an empty tag.
        files[name] = files[name].replace(f"repository: {default_repository}", f"repository: {repository}")
        if tag != default_tag:
            files[name] = files[name].replace(f"tag: {empty}", f'tag: "{tag}"', 1)
    tree: Tree = {f"metallb-py/{name}": File(text.encode()) for name, text in sorted(files.items())}
    return compressed(tar(tree, timestamp=release.timestamp))
