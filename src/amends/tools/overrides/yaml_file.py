"""Parse a contract file that is YAML. PyYAML parses the syntax, and `yaml_scalars` types the unquoted values."""

from __future__ import annotations

from typing import Any, NamedTuple

import yaml

from amends.tools.arguments.expressions import ROOTS
from amends.tools.overrides.file_limits import DEPTH_MAX, FILE_BYTES_MAX, TOO_DEEP, VALUES_MAX, LineError
from amends.tools.overrides.request_spec import KEY_PLACEHOLDER
from amends.tools.overrides.yaml_scalars import Keys, plain_value

_PLAIN = "plain"
_STANDARD = "tag:yaml.org,2002:"
_HANDLERS = ("undo", "probe", "verify", "capture", "restore", "preflight")


class _Size(NamedTuple):
    """The size of a node once its aliases are expanded."""

    values: int
    characters: int
    depth: int


def parse_yaml(text: str, lines: dict[Keys, int] | None = None) -> object:
    """Return the value of `text`, or None if it has none. Note the line of each key in `lines`. Raises LineError."""
    try:
        loader = _Loader(text, {} if lines is None else lines)
        root = loader.root()
        return None if root is None else loader.value_of(root, ())
    except yaml.reader.ReaderError as error:
        line = text.count("\n", 0, error.position) + 1
        raise LineError(line, f"YAML does not allow the character U+{error.character:04X}") from None
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark or error.context_mark
        begun = f" from line {error.context_mark.line + 1}" if error.context_mark else ""
        message = f"{error.problem} ({error.context}{begun})" if error.context else error.problem
        raise LineError(mark.line + 1 if mark else 1, f"this is not valid YAML: {message}") from None


class _Loader(yaml.SafeLoader):
    """Measures each node while it is parsed, so that a file over the limits is rejected before it is expanded."""

    def __init__(self, text: str, lines: dict[Keys, int]) -> None:
        super().__init__(text)
        self._lines = lines
        self._text = text
        self._sizes: dict[yaml.Node, _Size] = {}
        self._depth = 0

    def root(self) -> yaml.Node | None:
        try:
            return self.get_single_node()
        except LineError:
            raise
        except (ValueError, OverflowError):  # PyYAML does not check the range of an escape
            raise LineError(self.line + 1, "an escape is not a Unicode character; use single quotes") from None

    def resolve(self, kind: Any, value: Any, implicit: Any) -> Any:
        if kind is yaml.ScalarNode and implicit[0]:
            return _PLAIN
        return super().resolve(kind, value, implicit)

    def compose_node(self, parent: Any, index: Any) -> Any:
        event = self.peek_event()  # type: ignore[no-untyped-call]
        line = event.start_mark.line + 1
        if self._depth > DEPTH_MAX:
            raise LineError(line, TOO_DEEP)
        self._depth += 1
        node: Any = super().compose_node(parent, index)
        self._depth -= 1
        if not isinstance(event, yaml.AliasEvent):
            self._sizes[node] = self._measure(node, line)
        elif node not in self._sizes:
            raise LineError(line, f"the alias *{event.anchor} is inside the value that it refers to")
        return node

    def _measure(self, node: yaml.Node, line: int) -> _Size:
        if isinstance(node, yaml.ScalarNode):
            return _Size(1, len(node.value), 0)
        children = [part for pair in node.value for part in pair] if isinstance(node, yaml.MappingNode) else node.value
        sizes = [self._sizes[child] for child in children]
        size = _Size(
            1 + sum(each.values for each in sizes),
            sum(each.characters for each in sizes),
            1 + max((each.depth for each in sizes), default=0),
        )
        if size.depth > DEPTH_MAX:
            raise LineError(line, TOO_DEEP)
        if size.values > VALUES_MAX or size.characters > FILE_BYTES_MAX:
            limits = f"{VALUES_MAX} values or {FILE_BYTES_MAX} characters"
            raise LineError(line, f"with its aliases expanded, this is over the limit of {limits}")
        return size

    def value_of(self, node: yaml.Node, keys: Keys) -> object:
        """Return the value of a node that stands under `keys`."""
        if node.tag == _PLAIN:
            return plain_value(node.value, keys, _line(node))
        if isinstance(node, yaml.SequenceNode) and node.tag == f"{_STANDARD}seq":
            return [self.value_of(item, keys) for item in node.value]
        if isinstance(node, yaml.MappingNode) and node.tag == f"{_STANDARD}map":
            entries = self._entries(node)
            self._lines.update({(*keys, key.value): _line(key) for key, _ in node.value})
            return {key: self.value_of(value, (*keys, key)) for key, value in entries.items()}
        tag = node.tag.removeprefix(_STANDARD)
        if not isinstance(node, yaml.ScalarNode) or tag not in ("str", "int", "float", "bool", "null"):
            raise LineError(_line(node), f"the tag {tag} is not supported; put text that begins with ! in quotes")
        try:
            return self.construct_object(node)
        except (ValueError, LookupError):
            raise LineError(_line(node), f"the value does not fit its tag {tag}") from None

    def _entries(self, node: yaml.MappingNode) -> dict[str, yaml.Node]:
        """Return a mapping's own entries over those that it merges with `<<`. Keys are always text."""
        merged: dict[str, yaml.Node] = {}
        own: dict[str, yaml.Node] = {}
        seen: set[str] = set()
        for key, value in node.value:
            if not isinstance(key, yaml.ScalarNode):
                raise LineError(_line(key), "a key must be text; put a value that begins with { in quotes")
            if key.value in seen:
                raise LineError(_line(key), f"{key.value!r} is given twice; remove one")
            seen.add(key.value)
            if value.tag == _PLAIN and value.value == "":
                self._check_blank(node, key, value)
            if (key.tag, key.value) != (_PLAIN, "<<"):
                own[key.value] = value
                continue
            for source in reversed(value.value) if isinstance(value, yaml.SequenceNode) else [value]:
                if not isinstance(source, yaml.MappingNode):
                    raise LineError(_line(key), "<< merges only mappings")
                merged |= self._entries(source)
        return merged | own

    def _check_blank(self, mapping: yaml.MappingNode, key: yaml.Node, value: yaml.Node) -> None:
        if key.value in _HANDLERS:  # its lines were probably commented out
            raise LineError(_line(key), f"{key.value} is blank; write null if that is intended")
        has_colon = ":" in self._text[key.end_mark.index : value.end_mark.index]
        is_placeholder = key.value.partition(".")[0] in (*ROOTS, KEY_PLACEHOLDER)  # `request_spec` explains this one
        if mapping.flow_style and not has_colon and not is_placeholder:
            raise LineError(
                _line(key), f"{key.value!r} has no value: put a space after a colon, and text with a comma in quotes"
            )


def _line(node: yaml.Node) -> int:
    return int(node.start_mark.line) + 1
