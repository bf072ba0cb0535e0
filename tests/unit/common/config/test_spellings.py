"""A setting takes effect as it was written, or is rejected with the cause."""

import json
from collections import defaultdict
from datetime import timedelta

import pytest

from amends.common.config.names import IN_SEVERAL_SECTIONS
from amends.compensators.redis.config import parse_redis_address
from amends.console.commands.config import effective_settings, sections
from amends.kafka import KafkaSettings
from amends.kafka.errors import SettingsWrong
from amends.kafka.settings import load_settings

MODELS = sections()
SASL = {
    "AMENDS_KAFKA__SECURITY_PROTOCOL": "SASL_SSL",
    "AMENDS_KAFKA__SASL_MECHANISM": "PLAIN",
    "AMENDS_KAFKA__SASL_USERNAME": "me",
}


@pytest.fixture
def load(tmp_path):
    def load(section, text="", env=None):
        file = tmp_path / "amends.toml"
        file.write_text(text)
        return load_settings(MODELS[section], section, {"AMENDS_CONFIG_FILE": str(file), **(env or {})})

    return load


@pytest.mark.parametrize("section", ["compensator", "producer", "processor"])
def test_the_mode_comes_from_the_most_specific_place_of_the_first_source(load, section):
    own = f"AMENDS_{section.upper()}__MODE"
    assert load(section, 'mode = "observe"').mode == "observe"
    assert load(section, f'mode = "off"\n[{section}]\nmode = "Observe"').mode == "observe"
    assert load(section, f'[{section}]\nmode = "off"', {"AMENDS_MODE": "OBSERVE\r"}).mode == "observe"
    assert load(section, "", {"AMENDS_MODE": "enforce", own: "observe"}).mode == "observe"
    assert load(section, 'mode = "observe"', {"AMENDS_MODE": "", own: ""}).mode == "observe"


def test_config_show_names_the_file_for_a_top_level_mode(tmp_path):
    file = tmp_path / "amends.toml"
    file.write_text('mode = "observe"')
    shown = effective_settings(MODELS["compensator"], "compensator", {"AMENDS_CONFIG_FILE": str(file)})
    assert [(each.value, each.origin) for each in shown if each.name == "mode"] == [("observe", str(file))]


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("processes = 4", "processes outside a table"),
        ('Mode = "observe"', "Mode outside a table"),
        ('[mode]\nvalue = "observe"', "'off', 'observe' or 'enforce'"),
        ("[COMPENSATOR]\nprocesses = 4", "did you mean compensator"),
        ("[compensator]\nPROCESSES = 4", "did you mean processes"),
        ("[[producer]]\nlease_ms = 4", "must be a table"),
        ('[notifier]\nmode = "observe"', "move it above the first table"),
        ('[producer]\nredis_url = ""', r"move it to \[compensator\]"),
        ('[processor]\nredis_password_file = "x"', r"move it to \[compensator\]"),
        ("[compensator]\nprocesses = 1\nprocesses = 2", "line 3"),
        ("[compensator]\nprocesses = true", "must be a number"),
        ('[compensator.connections.GitHub]\nurl = "https://a.example"', "no contract can use the name 'GitHub'"),
        ('[compensator]\nredis_password_file = "C:\\Users\\me"', "Windows path in single quotes"),
        pytest.param("a = " + "[" * 5_000, "nested too deeply", id="deep"),
    ],
)
def test_a_key_that_would_have_no_effect_is_rejected(load, text, words):
    with pytest.raises(SettingsWrong, match=words):
        load("compensator", text)


@pytest.mark.parametrize(
    ("variable", "meant"),
    [
        ("amends_mode", "AMENDS_MODE"),
        ("\ufeffAMENDS_MODE", "AMENDS_MODE"),
        ("amends_config_file", "AMENDS_CONFIG_FILE"),
        ("Amends_Compensator__Processes", "AMENDS_COMPENSATOR__PROCESSES"),
        ("AMENDS_COMPENSATOR_HEALTH_PORT", "AMENDS_COMPENSATOR__HEALTH_PORT"),
        ("AMENDS_COMPENSATR__HEALTH_PORT", "AMENDS_COMPENSATOR__"),
        ("AMENDS_PROCESSOR__PROCESSES", "AMENDS_COMPENSATOR__PROCESSES"),
        ("AMENDS_NOTIFIER__MODE", "AMENDS_MODE"),
    ],
)
def test_a_variable_that_would_have_no_effect_is_rejected(load, variable, meant):
    with pytest.raises(SettingsWrong, match=rf"did you mean {meant}\?"):
        load("compensator", "", {variable: "8080"})


def test_unrelated_variables_and_sections_are_ignored(load):
    env = {"amends_dir": "/srv", "AMENDS_PROCESSOR_PORT": "tcp://10.0.0.1:80", "AMENDS_PROCESSOR__HEALTH_PORT": "1"}
    assert load("compensator", '[producer]\nmode = "off"', env) == MODELS["compensator"]()


def test_the_names_that_several_sections_have_are_listed():
    found = defaultdict(set)
    for section, model in MODELS.items():
        for name in model.model_fields:
            found[name].add(section)
    assert {name: where for name, where in found.items() if len(where) > 1} == IN_SEVERAL_SECTIONS


def test_settings_without_effect_that_a_release_accepted_are_logged(load, caplog):
    settings = load("compensator", '[compensator]\nredis_url = ""\nredis_user = "me"\n[processor]\nmode = "observe"')
    assert parse_redis_address(settings) is None
    assert "no effect: redis_user" in caplog.text
    assert "mode of [processor]" in caplog.text


@pytest.mark.parametrize(
    "text", ['[kafka.options]\n"client.id" = "file"', '[kafka]\nclient.id = "file"', '[kafka]\n"client.id" = "file"']
)
def test_a_variable_overrides_a_client_option_however_the_file_spells_it(load, text):
    assert load("kafka", text).options == {"client.id": "file"}
    assert load("kafka", text, {"AMENDS_KAFKA__CLIENT_ID": "variable"}).options == {"client.id": "variable"}


def test_a_client_option_that_one_source_sets_twice_is_rejected(load):
    with pytest.raises(SettingsWrong, match="given twice"):
        load("kafka", "", {"AMENDS_KAFKA__CLIENT_ID": "a", "AMENDS_KAFKA__OPTIONS__CLIENT_ID": "b"})


@pytest.mark.parametrize(
    ("section", "name"),
    [(section, name) for section, model in MODELS.items() for name in model.model_fields if name.endswith("_ms")],
)
def test_every_setting_in_milliseconds_takes_a_duration(load, section, name):
    milliseconds = MODELS[section].model_fields[name].default or 60_000
    for text in (f"{milliseconds / 1000}s", str(milliseconds)):
        assert getattr(load(section, "", {f"AMENDS_{section}__{name}".upper(): text}), name) == milliseconds
    assert getattr(MODELS[section](**{name: timedelta(milliseconds=milliseconds)}), name) == milliseconds


def test_zero_and_client_options_are_durations_too(load):
    assert load("compensator", '[compensator]\ndrain_ms = "0s"').drain_ms == 0
    assert load("kafka", '[kafka]\nsocket_timeout_ms = "30s"').options == {"socket.timeout.ms": "30000"}
    with pytest.raises(SettingsWrong, match=r"SOCKET_TIMEOUT_MS.*not a duration"):
        load("kafka", "", {"AMENDS_KAFKA__SOCKET_TIMEOUT_MS": "30,000"})


@pytest.mark.parametrize("section", sorted(MODELS))
def test_empty_variables_count_as_not_set(section):
    model = MODELS[section]
    names = [name for name in model.model_fields if name != "redis_url"]
    env = {f"AMENDS_{section}__{name}{end}".upper(): "" for name in names for end in ("", "_file")}
    assert load_settings(model, section, {**env, "AMENDS_CONFIG_FILE": "", "AMENDS_MODE": ""}) == model()


def test_an_empty_value_that_has_a_meaning_keeps_it(load):
    shop = "AMENDS_COMPENSATOR__CONNECTIONS__SHOP__"
    env = {"AMENDS_COMPENSATOR__REDIS_URL": "", f"{shop}URL": "https://a.example", f"{shop}SCHEME": ""}
    settings = load("compensator", "", env)
    assert (parse_redis_address(settings), settings.connections["shop"].scheme) == (None, "")


@pytest.mark.parametrize("secret", ['{"a":1}', "[1,2]", '["x"]', "{}", " spaced ", "a,b", "007", "TRUE"])
def test_a_secret_is_passed_on_unchanged(load, tmp_path, secret):
    file = tmp_path / "secret"
    file.write_text(f"{secret}\n")
    for env in ({"AMENDS_KAFKA__SASL_PASSWORD": secret}, {"AMENDS_KAFKA__SASL_PASSWORD_FILE": str(file)}):
        assert load("kafka", "", SASL | env).options["sasl.password"] == secret
    shop = "AMENDS_COMPENSATOR__CONNECTIONS__SHOP__"
    env = {f"{shop}URL": "https://a.example", f"{shop}TOKEN": secret}
    settings = load("compensator", f"[compensator]\nredis_password = {json.dumps(secret)}", env)
    assert settings.redis_password.get_secret_value() == secret
    assert settings.connections["shop"].token.get_secret_value() == secret


@pytest.mark.parametrize(
    "servers", ["a:1;b:2", "a:1 b:2", "a:1,\nb:2,", "kafka://a:1;kafka://b:2/", '["a:1", "b:2"]', ["a:1", "b:2"]]
)
def test_brokers_may_be_listed_in_other_ways(servers):
    assert KafkaSettings(bootstrap_servers=servers).bootstrap_servers == "a:1,b:2"


def test_a_protocol_before_a_broker_is_used():
    assert KafkaSettings(bootstrap_servers="SSL://a:1").options == {"security.protocol": "ssl"}


@pytest.mark.parametrize(
    ("servers", "words"),
    [
        ("https://a:1", "remove https://"),
        ("a:1|b:2", "HOST:PORT"),
        ('"a:1"', "HOST:PORT"),
        ("PLAINTEXT://a:1,SSL://b:2", "security.protocol is SSL"),
        ("kafka://me:hunter2@a:1", "without credentials"),
    ],
)
def test_brokers_that_the_client_would_not_reach_are_rejected(load, servers, words):
    with pytest.raises(SettingsWrong, match=words) as raised:
        load("kafka", "", {"AMENDS_KAFKA__BOOTSTRAP_SERVERS": servers})
    assert "hunter2" not in str(raised.value)
