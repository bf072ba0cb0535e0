"""A release is frozen once, and stores its schemas only if they are new."""

import json
import shutil

import pytest
from tests.compatibility import surface
from tests.compatibility.avro_compatibility import SCHEMAS, load
from tests.compatibility.freeze_release import add_schemas, release


@pytest.mark.parametrize(("version", "message"), [("latest", "not a version"), ("0.9.0", "already released")])
def test_a_wrong_version_is_rejected(version, message):
    with pytest.raises(SystemExit, match=message):
        release(version)


def test_only_a_release_that_changes_a_schema_gets_a_folder(tmp_path):
    folder = shutil.copytree(SCHEMAS, tmp_path / "avro")
    changed = load(folder / "Timeout.avsc")
    changed["fields"].append({"name": "since_then", "type": "string", "default": ""})
    (folder / "Timeout.avsc").write_text(json.dumps(changed))
    add_schemas("98.0.0", folder)
    add_schemas("99.0.0", folder)

    assert load(folder / "releases.json") == load(SCHEMAS / "releases.json") | {"98.0.0": "98.0.0", "99.0.0": "98.0.0"}
    assert load(folder / "released" / "98.0.0" / "Timeout.avsc") == changed
    assert not (folder / "released" / "99.0.0").exists()


def test_a_surface_replaces_that_of_the_previous_release(tmp_path):
    surface.write("1.0.0", {"names": ["old"]}, tmp_path)
    surface.write("1.1.0", {"names": ["new"]}, tmp_path)
    assert {file.name: load(file) for file in tmp_path.iterdir()} == {"1.1.0.json": {"names": ["new"]}}
