"""The stand-in for the Containerfile's base image."""

from pathlib import Path

from tests.cluster import registry


def test_it_gets_the_mirror_list_of_a_github_runner_but_no_third_party_source(tmp_path):
    (tmp_path / "sources.list").write_text("# deb mirror+file:/gone noble-updates main\n")
    (tmp_path / "vendor.list").write_text("deb https://vendor.example.org noble main\n")
    (tmp_path / "ubuntu.sources").write_text("URIs: mirror+file:/etc/apt/apt-mirrors.txt\nSuites: noble noble-updates\n")
    sources = registry.own_sources(tmp_path, "noble")
    assert sources == [tmp_path / "ubuntu.sources"]
    assert registry.mirror_lists(sources) == {Path("/etc/apt/apt-mirrors.txt")}
