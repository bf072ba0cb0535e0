"""Runs a measurement of memory where earlier tests cannot disturb it.

tracemalloc counts every thread. It also counts the whole new table of a cache that earlier tests have filled.
"""

from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context


def in_fresh_process(function, *arguments):
    with ProcessPoolExecutor(1, get_context("spawn")) as pool:
        return pool.submit(function, *arguments).result()
