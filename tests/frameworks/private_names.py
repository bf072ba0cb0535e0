"""Takes a private name away from a library, as its next release might."""

import inspect
from importlib import import_module


def remove(name, monkeypatch):
    """Rename an attribute wherever it is defined, declared or initialized, or the parameters that `name` lists."""
    name, _, parameters = name.partition("(")
    module, _, path = name.partition(":")
    owner, (*parents, last) = import_module(module), path.split(".")
    for parent in parents:
        owner = getattr(owner, parent)
    if parameters:
        monkeypatch.setattr(owner, last, lambda self: None)
        return
    for holder in getattr(owner, "__mro__", [owner]):
        if last in vars(holder):
            monkeypatch.setattr(holder, last, None, raising=False)  # this restores it afterwards
            delattr(holder, last)
        monkeypatch.delitem(getattr(holder, "__annotations__", {}), last, raising=False)
        monkeypatch.delitem(vars(holder).get("__private_attributes__", {}), last, raising=False)
        for method in ("__init__", "__post_init__"):
            if inspect.isfunction(function := inspect.unwrap(vars(holder).get(method))):
                names = tuple(f"{each}_2" if each == last else each for each in function.__code__.co_names)
                monkeypatch.setattr(function, "__code__", function.__code__.replace(co_names=names))
