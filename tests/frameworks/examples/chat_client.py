import sys
from pathlib import Path

from langgraph_sdk import get_sync_client

client = get_sync_client(url=sys.argv[1])
thread = client.threads.create()["thread_id"]


def send(label, text=None, **options):
    print(f"> {label}")
    input = {"messages": [{"role": "user", "content": text}]} if text else None
    for part in client.runs.stream(thread, "desk", input=input, stream_mode=["custom"], **options):
        if part.event == "custom" and "amends_notice" in part.data:
            print("notice:", part.data["amends_notice"])
    state = client.threads.get_state(thread)
    print("model:", "(no answer)" if state["next"] else state["values"]["messages"][-1]["content"])
    print("booked:", *sorted(file.read_text().strip() for file in Path().glob("*.booking")))
    return state["checkpoint"]


send("Rome", "Rome")
before_oslo = send("Atlantis", "Atlantis")
send("Oslo", "Oslo")
send("Retry")
send("Edit Oslo to Paris", "Paris", checkpoint=before_oslo)
