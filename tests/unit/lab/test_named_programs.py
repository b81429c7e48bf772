"""The programs that the user names, and what the lab takes from a release of k3s."""

import os

import pytest

from lab.cluster import k3s, named_programs
from lab.paths import PrerequisiteError

VARIABLE = "METALLB_EXAMPLE"
INSTALLER = """create_killall() {
    info "Creating killall script ${KILLALL_K3S_SH}"
    $SUDO tee ${KILLALL_K3S_SH} >/dev/null << \\EOF
#!/bin/sh
echo $killed
EOF
    $SUDO tee ${UNINSTALL_K3S_SH} >/dev/null << EOF
echo uninstalled
EOF
}
"""


def test_without_the_variable_the_error_names_it_and_the_files(monkeypatch):
    monkeypatch.delenv(VARIABLE, raising=False)
    with pytest.raises(PrerequisiteError, match=f"set {VARIABLE} to a directory with agent, chart"):
        named_programs.directory(VARIABLE, ["agent", "chart"])


def test_the_error_names_only_the_missing_files(monkeypatch, tmp_path):
    (tmp_path / "agent").touch()
    monkeypatch.setenv(VARIABLE, str(tmp_path))
    with pytest.raises(PrerequisiteError, match="lacks chart;"):
        named_programs.directory(VARIABLE, ["agent", "chart"])


def test_a_relative_directory_becomes_absolute_for_child_processes(monkeypatch, tmp_path):
    (tmp_path / "release").mkdir()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv(VARIABLE, "release")
    assert named_programs.directory(VARIABLE, []) == tmp_path / "release"
    assert os.environ[VARIABLE] == str(tmp_path / "release")


def test_the_killall_script_is_the_one_that_the_installer_would_write():
    assert k3s.killall_script(INSTALLER) == "#!/bin/sh\necho $killed\n"


def test_an_installer_without_a_killall_script_is_rejected():
    with pytest.raises(PrerequisiteError, match="writes no k3s-killall"):
        k3s.killall_script("#!/bin/sh\n")
