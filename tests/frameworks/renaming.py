"""Takes a name away from an installed framework, as a new release might."""

import importlib
import inspect


def remove_name(name, monkeypatch):
    """Remove "module:Class.attribute" wherever the class defines it, or the parameters in a suffix such as "(a, b)"."""
    name, _, parameters = name.partition("(")
    module, _, path = name.partition(":")
    class_name, attribute = path.split(".")
    kind = getattr(importlib.import_module(module), class_name)
    if parameters:
        monkeypatch.setattr(kind, attribute, lambda self: None)
        return
    for base in kind.__mro__[:-1]:
        own = vars(base)
        if attribute in own:
            monkeypatch.delattr(base, attribute)
        for table in ("__annotations__", "__private_attributes__"):
            if attribute in own.get(table, ()):
                monkeypatch.delitem(own[table], attribute)
        initializer = inspect.unwrap(own.get("__init__"))
        if inspect.isfunction(initializer) and attribute in initializer.__code__.co_names:
            names = tuple(f"{each}_renamed" if each == attribute else each for each in initializer.__code__.co_names)
            monkeypatch.setattr(initializer, "__code__", initializer.__code__.replace(co_names=names))
