"""Flag parsing follows Go's flag package and reports invalid input."""

import pytest

from metallb_py.bootstrap.flags import UNKNOWN, Flag, FlagError, HelpRequested, exit_on_error, is_on, parse, usage

TABLE = (
    Flag(name="port", default=9120, help="Metrics port.", low=0, high=65535),
    Flag(name="wait", default=1, help="Rounds.", low=1),
    Flag(name="depth", default=1, help="Levels.", high=9),
    Flag(name="node-name", env="METALLB_NODE_NAME", help="This node."),
    Flag(name="log-level", default="info", choices=("debug", "info"), help="What is logged."),
    Flag(name="webhook-http2", default=False, help="HTTP/2.", no_effect="the webhooks"),
    Flag(name="mode", choices=("", "fast"), help="How."),
    Flag(env="METALLB_BGP_TYPE", choices=("", "native", "frr"), help="Which BGP.", no_effect="BGP"),
)


@pytest.mark.parametrize(
    "arguments",
    [["--port=1"], ["-port=1"], ["--port", "1"], ["-port", "1"], ["--port=7", "--port=1"]],
)
def test_one_dash_or_two_with_equals_or_space_and_the_last_wins(arguments: list[str]) -> None:
    assert parse(TABLE, arguments, {}).integer("port") == 1


@pytest.mark.parametrize(
    ("arguments", "value"),
    [(["--webhook-http2"], True), (["-webhook-http2=true"], True), (["--webhook-http2=f"], False), ([], False)],
)
def test_boolean_flag_needs_no_value(arguments: list[str], value: bool) -> None:  # noqa: FBT001 - parametrized
    assert parse(TABLE, arguments, {}).boolean("webhook-http2") is value


def test_a_flag_beats_its_variable_and_an_empty_variable_counts_as_unset() -> None:
    assert parse(TABLE, [], {"METALLB_NODE_NAME": "n1"}).text("node-name") == "n1"
    assert parse(TABLE, ["--node-name=n2"], {"METALLB_NODE_NAME": "n1"}).text("node-name") == "n2"
    parsed = parse(TABLE, [], {"METALLB_NODE_NAME": ""})
    assert parsed.text("node-name") == ""
    assert parsed.given == frozenset()


def test_a_value_may_begin_with_a_dash_or_hold_equals_signs() -> None:
    assert parse(TABLE, ["--node-name", "-odd"], {}).text("node-name") == "-odd"
    assert parse(TABLE, ["--node-name=a=b"], {}).text("node-name") == "a=b"


@pytest.mark.parametrize(
    ("arguments", "environment", "message"),
    [
        (["--prot=1"], {}, "unknown flag --prot: did you mean --port? See --help."),
        (["--portt", "1"], {}, "did you mean --port?"),
        (["--node_nme=a"], {}, "did you mean --node-name?"),
        (["--logLevel=info"], {}, "did you mean --log-level?"),
        (["--port=x"], {}, "flag --port: 'x' is not an integer"),
        (["--port=70000"], {}, "flag --port: 70000 is out of range; 0 to 65535"),
        (["--wait=0"], {}, "flag --wait: 0 is out of range; at least 1"),
        (["--depth=10"], {}, "flag --depth: 10 is out of range; at most 9"),
        (["--port"], {}, "flag --port needs a value: --port=VALUE"),
        (["--webhook-http2=maybe"], {}, "flag --webhook-http2: 'maybe' is not a boolean; use true or false"),
        (["--webhook-http2", "false"], {}, "unexpected argument 'false': only flags are accepted"),
        (["--log-level=loud"], {}, "flag --log-level: 'loud' is not one of debug, info"),
        ([], {"METALLB_BGP_TYPE": "bird"}, "environment variable METALLB_BGP_TYPE: 'bird' is not one of \"\", native, frr"),
        (["---port=1"], {}, "bad flag syntax '---port=1'"),
        (["--=1"], {}, "bad flag syntax '--=1'"),
        (["--"], {}, "unexpected argument '--'"),
        (["--METALLB_BGP_TYPE=frr"], {}, "METALLB_BGP_TYPE is an environment variable"),
    ],
)
def test_invalid_flag_error_has_a_remedy(arguments: list[str], environment: dict[str, str], message: str) -> None:
    with pytest.raises(FlagError) as caught:
        parse(TABLE, arguments, environment)
    assert message in str(caught.value)


@pytest.mark.parametrize("later", [["--colour=red"], ["-colour", "red"], ["--colour"], ["--colour=red", "--colour=blue"]])
def test_unknown_flag_and_its_value_are_ignored(later: list[str]) -> None:
    parsed = parse(TABLE, [*later, "--port=1"], {})
    assert parsed.integer("port") == 1
    assert [(flag.key, flag.no_effect) for flag in parsed.not_in_effect] == [("colour", UNKNOWN)]


def test_settings_without_effect_are_reported_only_when_given_another_value() -> None:
    parsed = parse(TABLE, ["--webhook-http2=false"], {"METALLB_BGP_TYPE": "frr"})
    assert [flag.key for flag in parsed.not_in_effect] == ["METALLB_BGP_TYPE"]
    assert parsed.text("METALLB_BGP_TYPE") == "frr"


@pytest.mark.parametrize("argument", ["-h", "-help", "--help"])
def test_all_help_flag_forms_work(argument: str) -> None:
    with pytest.raises(HelpRequested):
        parse(TABLE, [argument], {})


def test_help_names_every_setting_with_its_default_and_variable() -> None:
    text = usage("controller", TABLE)
    assert "  --port int\n        Metrics port. (0 to 65535; default 9120)" in text
    assert "This node. (environment variable METALLB_NODE_NAME)" in text
    assert "HTTP/2. (default false; accepted but ignored: the webhooks)" in text
    assert "Environment variables:\n  METALLB_BGP_TYPE\n" in text
    assert "Environment variables" not in usage("controller", TABLE[:2])


def test_main_exits_1_with_one_line_when_a_flag_is_bad(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as caught, exit_on_error("speaker", TABLE):
        parse(TABLE, ["--prot=1"], {})
    assert caught.value.code == 1
    assert capsys.readouterr().err == "speaker: unknown flag --prot: did you mean --port? See --help.\n"


def test_help_exits_0(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as caught, exit_on_error("speaker", TABLE):
        parse(TABLE, ["--help"], {})
    assert caught.value.code == 0
    assert capsys.readouterr().out.startswith("Usage: speaker [flags]\n")
    with exit_on_error("speaker", TABLE):
        assert parse(TABLE, ["--port=1"], {}).integer("port") == 1


@pytest.mark.parametrize("line", ["", "--x", "-x", "--x=1", "--x=True", "--x=0", "--x --x=false", "--x=f --x", "--mode x"])
def test_another_programs_boolean_flag_is_read_as_that_program_reads_it(line: str) -> None:
    table = (Flag(name="x", default=False, help="A switch."), Flag(name="mode", help="How."))
    assert is_on("x", line.split()) is parse(table, line.split(), {}).boolean("x")
