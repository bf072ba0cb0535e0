"""The orders service (FastAPI). It starts the workflow, reserves the stock and calls the billing service."""

import os

import httpx
from fastapi import FastAPI, HTTPException
from shop import reserve_stock

import amends
from amends.integrations.asgi import WorkflowMiddleware

BILLING = os.environ["BILLING_URL"]

app = FastAPI()
app.add_middleware(WorkflowMiddleware, agent="orders", root=True)
amends.intercept(propagate_to=[BILLING])


@app.post("/orders/{order}")
def place_order(order: str) -> dict[str, str]:
    reserve_stock(order)
    try:
        httpx.post(f"{BILLING}/charges/{order}", timeout=120, trust_env=False).raise_for_status()
    except httpx.HTTPError as error:
        raise HTTPException(502, "billing failed") from error
    return {"order": order}
