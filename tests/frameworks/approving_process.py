"""A worker that approves each paused task whose state arrives on its standard input, each in a thread of its own."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor

from tests.frameworks import travel

from amends.integrations.tool_loop import protect
from amends.tools import AlreadyRunning, Rejected


def book_taxi(company: str) -> dict:
    time.sleep(0.5)
    return travel.book_taxi(company)


def approve(state):
    try:
        with tools.task(resume=state) as task:
            task.finish(task.call_tools([("book_taxi", {"company": state.rpartition("-")[2]}, "call_1")]))
    except (AlreadyRunning, Rejected):
        return "refused"
    return "paid"


def pause(thread):
    with tools.task(thread=thread) as task:
        task.pause("consent")
    return task.state


if __name__ == "__main__":
    tools = protect([book_taxi], contracts=travel.CONTRACTS)
    with ThreadPoolExecutor(20) as pool:
        print(*pool.map(pause, sys.argv[1:]), flush=True)
        print(*pool.map(approve, input().split()))
