"""A before-image or input that is too large for the processor's state still reaches the undo."""

from contextlib import suppress

import pytest
from tests.support.pipeline import memory_pipeline

from amends.schemas.payload.codec import decode_payload
from amends.tools import Step, StillThere, Undone, reversible
from amends.tools.arguments.expressions import follow_references


@pytest.fixture
def pipeline(monkeypatch):
    yield from memory_pipeline(monkeypatch)


def overwriting(files, error=None):
    @reversible("shop.write")
    def write(path: str, text):
        files[path] = text
        if error is not None:
            raise error

    write.capture(writes="input.text")(lambda path: files[path])

    @write.restore(arguments={"path": "input.path", "text": "captured"})
    def write_back(path: str, text):
        files[path] = text

    return write


@pytest.mark.slow
@pytest.mark.parametrize("error", [None, ConnectionError()])
@pytest.mark.parametrize(
    "before",
    ["x" * 5_000, "e\u0301\n" * 40_000, "x" * (256 * 1024 - 2), bytes(range(256)) * 400, {"rows": [1.5] * 9_000}],
    ids=["5 kB", "unicode", "the limit", "bytes", "mapping"],
)
def test_any_recordable_before_image_is_restored(pipeline, before, error):
    files = {"a": before}
    write = overwriting(files, error)
    with pipeline.failing(write), suppress(ConnectionError):
        write("a", "new")
    assert files == {"a": "new"}
    pipeline.work(60)
    assert (files, pipeline.end()) == ({"a": before}, ["COMPENSATED"])
    assert all(len(event.undo_arguments or b"") <= 4_096 for event in pipeline.steps("w"))


def test_parts_of_the_image_and_the_input_reach_the_undo_and_verify_beside_the_output(pipeline):
    page, seen = {"title": "t" * 3_000, "body": "b" * 9_000}, []
    edit = reversible("shop.edit")(lambda note: {"id": 1})
    edit.capture(lambda: page)

    @edit.undo(arguments={"id": "output.id", "title": "captured.title", "body": "captured.body", "note": "input.note"})
    def revert(id: int, title: str, body: str, note: str):
        seen.append((id, title, body, note))
        raise ConnectionError

    edit.verify(lambda body: Undone() if seen and body == page["body"] else StillThere())
    with pipeline.failing(edit):
        edit("n" * 6_000)
    pipeline.work(60)
    assert (seen, pipeline.end()) == ([(1, page["title"], page["body"], "n" * 6_000)], ["COMPENSATED"])


def test_another_image_is_never_passed_for_the_one_referred_to(pipeline):
    write = overwriting({"a": "x" * 5_000})
    with pipeline.failing(write):
        write("a", "new")
    arguments = decode_payload(pipeline.steps("w")[0].undo_arguments)
    with pytest.raises(ValueError, match="does not hold"):
        follow_references(write.tool.contract, arguments, Step("w", "s", "t", "", "", {}, captured="y" * 5_000))


@pytest.mark.parametrize("writes", ["", "input.text"], ids=["read", "declared"])
@pytest.mark.parametrize("newer", [None, "\u00e9" * 100_000], ids=["unchanged", "normalized by another writer"])
def test_an_after_image_that_is_too_large_to_record_is_still_compared(pipeline, writes, newer):
    files = {"a": "small"}
    write = reversible("shop.write")(lambda path, text: files.update({path: text}))
    write.capture(writes=writes)(lambda path: files[path])
    write.restore(arguments={"path": "input.path", "text": "captured"})(lambda path, text: files.update({path: text}))
    with pipeline.failing(write):
        write("a", "e\u0301" * 100_000)
        files["a"] = newer or files["a"]
    pipeline.work(60)
    assert files == {"a": newer or "small"}
    assert (pipeline.end() == ["COMPENSATED"]) == (newer is None)
